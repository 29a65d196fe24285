"""The availability that jobs promise, as formulas of the configuration. Times are in seconds.

The constants repeat the manual instead of importing the library's, so that changing a rule fails a check.
"""

from collections.abc import Collection
from math import ceil

from sims.jobs.plain.cases import FAILURES, KINDS, ROUND_TRIPS, SILENT, Case, Fault, Work

STABLE_TIME = 1.0
MAX_HOLD = 64.0
MAX_PENALTY = 256.0
MAX_RETRY = 60.0
LEASE_PERIODS = 12
"""Probe periods for which a member keeps its runs without half of the hosts."""
GRACE_PERIODS = 2
"""Probe periods in which a member must find its peers after a pause."""
BACKOFF_STEPS = 5
"""Probation lasts 0, 1, 4, 16 and then 64 s, and a penalty 1, 4, 16, 64 and then 256 s."""
RETRY_STEPS = 7
"""A member delays a shard that raised there by 1, 2, 4, 8, 16, 32 and then 60 s."""


def faulty(case: Case, kinds: Collection[str] = KINDS) -> int:
    """The number of members that have one of these faults. A poisoned shard counts as one."""
    return len({fault.host for fault in case.faults if fault.kind in kinds})


def handover(case: Case) -> float:
    """The wait for stable candidates, and four writes: the release, the claim, the token and one retry.

    Each write waits for a batch, is spread, and is acknowledged.
    """
    return STABLE_TIME + 4 * 2 * (case.config.gossip_interval + ROUND_TRIPS[case.preset])


def detection(case: Case) -> float:
    """Three probe periods and the suspicion timeout, at its longest if a second member cannot confirm it."""
    config = case.config
    factor = config.suspicion_max_factor if faulty(case, SILENT) > 1 else 1
    return config.probe_period * (3 + config.suspicion_multiplier * factor)


def promise(work: Work) -> float:
    """How long votes stay with a lost owner, or a new voter abstains, plus a renewal on either side."""
    majority = work.majority
    return 1.01 * (majority.lease + majority.cleanup) + 2 * majority.lease / 6 if majority else 0.0


def held(case: Case, work: Work) -> float:
    """How long a lost owner's claims outlast its death: its lease, and then its cleanup.

    The time starts again when the others regain a majority. A majority lease has its `promise` instead.
    """
    config = case.config
    if work.majority or config.doubt_timeout == 0:
        return 0.0
    return LEASE_PERIODS * config.probe_period + config.drain_timeout


def may_die(case: Case) -> int:
    """The number of members that can be declared dead without an exit. A busy one has `busy_timeout`."""
    silent = (fault for fault in case.faults if fault.kind in SILENT)
    return len({one.host for one in silent if one.kind != "busy" or one.duration > case.config.busy_timeout})


def unnoticed(case: Case, kind: str) -> float:
    """How long a member with this fault may keep its shards."""
    if kind == "block":
        return float("inf")  # only a `lease` detects a blocked event loop
    return detection(case) + (case.config.busy_timeout if kind == "busy" else 0.0)


def idle(case: Case, work: Work) -> float:
    """How long a healthy shard may have no run: one handover, and a wasted one for each faulty member."""
    wasted = faulty(case) * (handover(case) + promise(work))
    return handover(case) + wasted + faulty(case, SILENT) * detection(case) + may_die(case) * held(case, work)


def reunion(case: Case) -> float:
    """How long a member that is back may take to meet the others, and to end the runs that it has lost."""
    return 1.4 * case.config.seed_interval + handover(case) + case.cleanup


def formation(case: Case, work: Work) -> float:
    """How long a new cluster may take to divide a job."""
    return reunion(case) + promise(work) + handover(case)


def balance(case: Case, work: Work) -> float:
    """How long after a fault its member may take to regain its share."""
    backoff = MAX_PENALTY if case.kinds & FAILURES else MAX_HOLD
    return reunion(case) + backoff + idle(case, work) if case.faults else 0.0


def share(case: Case, work: Work) -> int:
    """The most shards that a member runs while the faulty members are missing."""
    missing = {fault.host for fault in case.faults}
    shares = dict.fromkeys((host for host in case.hosts if host not in missing), 0)
    for _ in range(work.count):
        with_room = [host for host in shares if shares[host] < case.limit(host, work)]
        if not with_room:
            return work.count
        shares[min(with_room, key=lambda host: (shares[host] + 1) / case.weight(host))] += 1
    heaviest = max(map(case.weight, case.hosts)) / sum(map(case.weight, case.hosts))
    return max(*shares.values(), ceil(work.count * heaviest))


def starts(case: Case, work: Work, outages: int) -> float:
    """How often healthy shards may start. Each round moves a share away and back.

    All shards may also start again after each of the `outages`, in which too few members were healthy.
    """
    return 2 * share(case, work) * sum(_rounds(fault, work) for fault in case.faults) + outages * work.count


def _rounds(fault: Fault, work: Work) -> float:
    if fault.kind in FAILURES:  # a failed member is tried again whenever its penalty ends
        return 1 + BACKOFF_STEPS + fault.duration // MAX_PENALTY
    # Probation damps neither a slow loop nor a member that loses its lease but remains in the group.
    loses_lease = work.majority and fault.kind in SILENT and fault.down > work.majority.lease / 2
    if fault.up >= MAX_HOLD or (loses_lease and fault.kind == "busy"):
        return 1 + fault.times
    return 1 + min(fault.times, BACKOFF_STEPS)


def collateral(case: Case) -> int:
    """How many healthy runs of a job a poisoned shard may cancel: each member makes room for it once."""
    return len(case.hosts)


def retries(case: Case, fault: Fault) -> float:
    """How often a poisoned shard may start. A long run between two faults resets its backoff."""
    backoffs = fault.times if fault.up >= MAX_RETRY else 1
    return len(case.hosts) * (1 + backoffs * RETRY_STEPS + fault.duration // MAX_RETRY) + fault.times
