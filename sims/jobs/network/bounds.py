"""What default jobs promise under network faults, in the terms of `plain.bounds`. Times are in seconds."""

from sims.jobs.network.cases import End, NetworkCase, Plug, Resolve, Start
from sims.jobs.plain.bounds import LEASE_PERIODS, handover, held, reunion
from sims.jobs.plain.cases import Work

RETIRE_PERIODS = 60
"""Probe periods with a majority after which an absent host loses its vote."""
REPLACEMENT_PERIODS = 120
"""Probe periods in which all hosts may be replaced, one at a time."""
PAIR_REPLACEMENT_PERIODS = 70
SETTLING_PERIODS = 8
"""Probe periods beyond the hold time for which a replacement is up before the next machine goes off."""
LOOKUP_INTERVAL = 30.0
"""Seconds after which a running node resolves its seeds again."""
LOOKUP_TIMEOUT = 60.0


def time_to_be_found(case: NetworkCase) -> float:
    """How long a founder waits if no listed host is silent: two of the members' attempts to find a seed.

    It is less than a reunion, so `plain.formation` and `recovery` have room for it.
    """
    return 2 * 1.4 * min(4 * case.config.join_retry, case.config.seed_interval)


def hold_time(case: NetworkCase, host: str) -> float:
    """How long a host's runs outlast a cut. Its founders wait as long if some listed hosts are silent."""
    config = case.config_of(host)
    return LEASE_PERIODS * config.probe_period + config.drain_timeout


def first_run(case: NetworkCase) -> float:
    """How long a cold start takes once most listed hosts are up and have an address, and the rest are off."""
    hold = max(hold_time(case, host) for host in case.machines)
    return time_to_be_found(case) + hold + case.cleanup + handover(case) * len(case.slots)


def retirement(case: NetworkCase) -> float:
    """How soon an absent host can lose its vote."""
    return RETIRE_PERIODS * min(case.config_of(host).probe_period for host in case.machines)


def replacement_interval(case: NetworkCase, boot: float) -> float:
    """The shortest time between two machines going off, if each replacement takes `boot` to start."""
    hosts, period = len(set(case.hosts.lower())), case.config.probe_period
    periods = PAIR_REPLACEMENT_PERIODS if hosts == 2 else REPLACEMENT_PERIODS / hosts
    return max(periods * period, boot + held(case, case.jobs[0]) + SETTLING_PERIODS * period)


def detection(case: NetworkCase, lost: int) -> float:
    """How long healthy nodes take to declare processes dead. Several may leave too few to confirm that.

    A round of probes takes one period for each peer, and a probe of a lost peer up to three.
    """
    config = case.config
    factor = config.suspicion_max_factor if lost > 1 else 1
    return config.probe_period * (3 * lost + config.suspicion_multiplier * factor)


def idle(case: NetworkCase, work: Work) -> float:
    """How long a shard may have no run during the steps of a case with a `promise`.

    Each process that starts, ends or is lost can waste a handover. Only a loss adds any wait, and in a tie
    not even that, because each side keeps its shards.
    """
    if case.promise == "exits":
        exits = sum(len(step.slots) for step in case.steps if isinstance(step, End))
        return handover(case) * (1 + exits)
    if case.promise == "tie":  # the changes are far apart, but a restart is two
        return handover(case) * 3 + (reunion(case) if _restarts_seed(case) else 0.0)
    if case.promise == "growth":
        return handover(case) * (1 + len(case.slots) - len(case.hosts))
    lost = sum(slot.lower() in case.lost for slot in case.hosts)
    return detection(case, lost) + held(case, work) + handover(case) * (1 + lost)


def _restarts_seed(case: NetworkCase) -> bool:
    return any(isinstance(step, Start) and step.slot in case.seeds for step in case.steps)


def recovery(case: NetworkCase, work: Work) -> float:
    """How long a connected majority may take to run every shard, whatever has happened before.

    Its nodes meet, probe every process at their worst health score, outwait the longest suspicion, and then
    the claims. A shard that is being cancelled just then needs its cleanup and another handover.

    The founding adds nothing: its wait for silent hosts is no longer than that for the claims, and runs at
    the same time.
    """
    config = case.config
    processes = len(case.hosts) + sum(isinstance(step, Start) for step in case.steps)
    probing = processes * config.probe_period * (1 + config.awareness_limit)
    suspicion = config.probe_period * config.suspicion_multiplier * config.suspicion_max_factor
    meeting = _lookups(case) + reunion(case)
    return meeting + probing + suspicion + held(case, work) + case.cleanup + 2 * handover(case)


def _lookups(case: NetworkCase) -> float:
    """How long the nodes may take to learn the addresses of their seeds, after the steps."""
    if any(isinstance(step, Resolve) and step.error == "timeout" for step in case.steps):
        return LOOKUP_TIMEOUT + LOOKUP_INTERVAL
    return LOOKUP_INTERVAL if any(isinstance(step, Resolve | Plug) for step in case.steps) else 0.0
