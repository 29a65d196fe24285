"""The longest time that nodes may need to come to rest."""

from __future__ import annotations

from math import log, log10

from gossipgroups.config import Config
from gossipgroups.protocol.convergence.tracker import LONGEST_RETRY


def rest_seconds(config: Config, nodes: int) -> float:
    """How long nodes may take to come to rest after the last fault has ended.

    All steps are at their slowest, one after the other.
    """
    longest_probe = config.probe_period * (1 + config.awareness_limit)
    # A probe that has begun ends, the last crashed node is probed, this probe fails, its death is verified.
    detected = 4 * longest_probe
    shortest_suspicion = config.suspicion_multiplier * max(1.0, log10(nodes)) * config.probe_period
    suspected = config.suspicion_max_factor * shortest_suspicion
    # Each dead node is pinged once in an interval on average. In this time all are, but for one run in e^12.
    found_again = config.reach_interval * (log(nodes) + 12) + config.seed_interval
    return detected + suspected + found_again + LONGEST_RETRY * config.settle_retry
