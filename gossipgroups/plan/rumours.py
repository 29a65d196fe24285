"""Predicts when nodes receive a rumour.

Rumours travel along a spanning tree and by random gossip. Nodes forward a rumour immediately, retransmit it
every gossip interval, and pull missing changes from peers. This is a mean-field model: instead of simulating
random choices, it gives every node the average number of datagrams.
"""

from math import ceil, exp, log1p

from gossipgroups.config import Config
from gossipgroups.plan.curve import Curve
from gossipgroups.plan.network import Network
from gossipgroups.protocol.convergence.polls import (
    MAX_RETRY_FACTOR,
    POLL_FANOUT,
    RETRY_GROWTH,
    SUBTREE_RETRY_FACTOR,
)
from gossipgroups.protocol.gossip import extra_copies, has_trees
from gossipgroups.protocol.spanning import BRANCHES
from gossipgroups.protocol.swim.dissemination import retransmit_limit

GRID_STEPS = 800
"""Grid points per curve. Using 1,000 more changes every result by less than 1%."""
RETRIES = 24
"""Maximum number of retries modelled."""
CHILD_HOPS = 2.5
"""Delay in hops until a node receives the first messages from its children. Fitted to the simulator."""
NEGLIGIBLE = 1e-6
ALMOST_ONE = 1 - NEGLIGIBLE


def rumour_arrival(
    config: Config, network: Network, nodes: int, step: float, *, along_tree: bool = False
) -> Curve:
    """Return the CDF of a rumour's arrival time at a node, in seconds since its creation."""
    if nodes == 1:
        return Curve(step, [1.0] * (GRID_STEPS + 1))
    fanout = min(config.fanout, nodes - 1)
    tree = _Tree(network, nodes, step) if along_tree and has_trees(nodes, config) else None
    fraction, reached = [1 / nodes], [0.0]
    # The first round and the message to the parent count towards the retransmit limit. Once it is reached,
    # nodes that missed the rumour are polled, and run anti-entropy after one quiet gossip interval.
    pushed = 0 if nodes <= 1 + BRANCHES else 1
    spare = retransmit_limit(config.retransmit_multiplier, nodes) - fanout - pushed
    max_rounds = ceil(GRID_STEPS * step / config.gossip_interval)  # later ones are beyond the grid
    rounds = range(1, 1 + min(max(0, spare) // config.fanout, max_rounds))
    resend_steps = [int(config.gossip_interval * number / step) for number in rounds]
    silent_for = 0.0 if spare > 0 else config.gossip_interval
    # Each message from a child resets the timer.
    child_delay = CHILD_HOPS * network.hop
    poll_steps = [
        int((wait + child_delay) / step)
        for wait in retry_times(config, SUBTREE_RETRY_FACTOR)
        if wait >= silent_for
    ]
    initial = _push_pressure(network, extra_copies(nodes) if tree else fanout, nodes)
    later = _push_pressure(network, fanout, nodes)
    polling = -log1p(-min(network.arrives, ALMOST_ONE))
    delays = [(seconds / step, p) for seconds, p in network.hops()]
    pressure = 0.0

    def senders(index: int, waits: list[int]) -> float:
        """Return the fraction of nodes that send now, having received the rumour `waits` steps ago."""
        return sum(reached[index - wait] - reached[index - wait - 1] for wait in waits if index > wait)

    for index in range(1, GRID_STEPS + 1):
        reached.append(sum(p * _interpolate(fraction, index - delay) for delay, p in delays))
        pressure += initial * senders(index, [0]) + later * senders(index, resend_steps)
        # A parent polls a limited number of its silent children.
        missing = max(1.0, BRANCHES * (1 - fraction[-1]))
        pressure += min(1.0, POLL_FANOUT / missing) * polling * senders(index, poll_steps)
        missed = exp(-pressure)
        known = 1 - (1 - 1 / nodes) * missed if tree is None else tree.step(index, missed)
        fraction.append(max(fraction[-1], known))
    return Curve(step, fraction)


class _Tree:
    """Models a rumour's spread along a tree, starting from a node on the widest level."""

    def __init__(self, network: Network, nodes: int, step: float) -> None:
        self._sizes = level_sizes(nodes)
        self._nodes = nodes
        self._arrives = network.arrives
        self._delays = [(seconds / step, p) for seconds, p in network.hops()]
        origin = self._sizes.index(max(self._sizes))
        # Per level: the fraction of nodes with the rumour, the fraction that got it other than from their
        # parent, and the probability that the origin's ancestor has it.
        self._received = [[float(level == origin) / size] for level, size in enumerate(self._sizes)]
        self._not_from_parent = [[0.0] for _ in self._sizes]
        self._ancestors = [[float(level == origin)] for level in range(origin + 1)]

    def step(self, index: int, missed: float) -> float:
        """Advance one step and return the fraction reached. `missed` is the fraction that gossip missed."""
        last = len(self._sizes) - 1
        for level in range(len(self._ancestors) - 2, -1, -1):
            self._ancestors[level].append(self._arrived(self._ancestors[level + 1], index))
        self._ancestors[-1].append(1.0)
        for level in range(last, -1, -1):
            from_below = 0.0
            if level < last:
                per_child = self._arrived(self._not_from_parent[level + 1], index)
                from_below = 1 - (1 - per_child) ** (self._sizes[level + 1] / self._sizes[level])
            self._not_from_parent[level].append(1 - missed * (1 - from_below))
        total = 0.0
        for level, size in enumerate(self._sizes):
            from_above = self._arrived(self._received[level - 1], index) if level else 0.0
            origin = self._ancestors[level][-1] / size if level < len(self._ancestors) else 0.0
            known = 1 - (1 - from_above) * (1 - origin) * (1 - self._not_from_parent[level][-1])
            self._received[level].append(known)
            total += size * known
        return total / self._nodes

    def _arrived(self, curve: list[float], index: int) -> float:
        return self._arrives * sum(p * _interpolate(curve, index - delay) for delay, p in self._delays)


def level_sizes(nodes: int) -> list[int]:
    """Return the number of nodes on each level of a tree."""
    sizes, remaining, capacity = [], nodes, 1
    while remaining > 0:
        sizes.append(min(remaining, capacity))
        remaining -= capacity
        capacity *= BRANCHES
    return sizes


def retry_times(config: Config, factor: float) -> list[float]:
    """Return an unconverged node's retry times in seconds, with the backoff scaled by `factor`."""
    times, at, wait = [], 0.0, config.settle_retry
    for _ in range(RETRIES):
        at += factor * wait
        times.append(at)
        wait = min(RETRY_GROWTH * wait, MAX_RETRY_FACTOR * config.settle_retry)
    return times


def _push_pressure(network: Network, receivers: float, nodes: int) -> float:
    """Return the hazard rate of receiving a rumour from nodes that each gossip to `receivers` random peers.

    If a fraction `s` of all nodes does so, another node misses all of these datagrams with the probability
    `exp(-s * weight)`.
    """
    return -nodes * log1p(-min(network.arrives * receivers / (nodes - 1), ALMOST_ONE))


def _interpolate(curve: list[float], index: float) -> float:
    """Return the value of a curve at a fractional index. It is 0 before the start."""
    if index < 0:
        return 0.0
    whole = int(index)
    if whole + 1 >= len(curve):
        return curve[-1]
    return curve[whole] + (index - whole) * (curve[whole + 1] - curve[whole])
