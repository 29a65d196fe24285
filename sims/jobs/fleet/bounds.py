"""What a fleet promises, as formulas of the configuration and the DNS lag. Times are in seconds.

The constants repeat the manual instead of importing the library's, so that changing a rule fails a check.
"""

from math import ceil

from sims.jobs.fleet.cases import FleetCase, Leave
from sims.jobs.plain.bounds import MAX_HOLD, handover, held, promise, reunion
from sims.jobs.plain.cases import Work

REFRESH = 30.0
"""The interval between lookups of the seed names while a seed is alive."""
GHOST_DEADLINES = 4


def ghost(case: FleetCase) -> float:
    """How long after its end a process may still be reported as joining."""
    return GHOST_DEADLINES * case.config.convergence_deadline


def lookup(case: FleetCase) -> float:
    """The longest interval between lookups while no seed is alive, in a cluster of up to ten nodes."""
    return 2 * 1.25 * min(4 * case.config.join_retry, case.config.seed_interval)


def suspicion(case: FleetCase) -> float:
    """How long a node that has healthy peers takes to suspect a lost machine."""
    return 3 * case.config.probe_period


def lone_suspicion(case: FleetCase) -> float:
    """How long a node that reaches nobody takes to suspect all its peers, at its worst health score."""
    return len(case.slots) * case.config.probe_period * (1 + case.config.awareness_limit)


def detection(case: FleetCase, lost: int) -> float:
    """How long lost machines stay members. With several, too few may be left to confirm a suspicion."""
    config = case.config
    factor = config.suspicion_max_factor if lost > 1 else 1
    return suspicion(case) + config.probe_period * config.suspicion_multiplier * factor


def doubt(case: FleetCase) -> float:
    """How long a lost machine's shards wait after its death: for a majority, and then for its claims."""
    return 0.0 if case.work.majority else (case.config.doubt_timeout or 0.0) + held(case, case.work)


def split(case: FleetCase, notice: float) -> float:
    """How long nodes may stay apart once a seed name resolves to a running node.

    They `notice` that their seeds are gone, outwait the DNS cache, look the names up, and contact a seed.
    """
    return notice + case.dns_lag + lookup(case) + 1.25 * case.config.seed_interval


def idle(case: FleetCase, changes: int, lost: int) -> float:
    """How long a shard may have no run: one handover, and a wasted one for each change of the workers."""
    waiting = lost * (detection(case, lost) + doubt(case))
    return handover(case) + case.cleanup + changes * (handover(case) + promise(case.work)) + waiting


def balance(case: FleetCase, work: Work) -> float:
    """How long the workers may take to divide the job, once they are one cluster.

    A machine that returns serves its probation. Meanwhile, the workers wait for the machines that have
    vanished, and one that has been absent waits for the peers whose exits it has missed.
    """
    has_loss = case.has_vanishing or any(isinstance(step, Leave) for step in case.steps)
    waiting = detection(case, 2) + doubt(case) if has_loss and not work.majority else 0.0
    return reunion(case) + max(MAX_HOLD, waiting) + idle(case, 1, 0)


def starts(case: FleetCase, rounds: int) -> int:
    """How often shards may start. Each replacement or absence moves a share away and back."""
    return 2 * rounds * ceil(case.work.count / (len(case.hosts) - 1))
