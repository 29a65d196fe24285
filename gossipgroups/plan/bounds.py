"""Upper bound on the time for a cluster to stabilise."""

from math import log, log10

from gossipgroups.config import Config
from gossipgroups.protocol.convergence.polls import MAX_RETRY_FACTOR
from gossipgroups.protocol.grace import rounded_silent_timeout


def rest_seconds(config: Config, nodes: int) -> float:
    """Return the worst-case time to stabilise after the last fault ends, assuming no phases overlap."""
    longest_probe = config.probe_period * (1 + config.awareness_limit)
    # Finish the current probe, reach the last crashed node, time out on it, and verify its death.
    detected = 4 * longest_probe
    shortest_suspicion = config.suspicion_multiplier * max(1.0, log10(nodes)) * config.probe_period
    longest_suspicion = config.suspicion_max_factor * shortest_suspicion
    suspected = max(longest_suspicion, rounded_silent_timeout(config.silent_timeout) + config.probe_period)
    # Each dead node is pinged once per interval on average, so one is missed with probability e^-12.
    found_again = config.reach_interval * (log(nodes) + 12) + config.seed_interval
    return detected + suspected + found_again + MAX_RETRY_FACTOR * config.settle_retry
