"""Predicts when nodes receive a rumour.

A node receives it along a spanning tree, or from a node that has chosen it at random. Nodes send a rumour at
once and again in each gossip interval, and they ask others about missing changes. Random choices are not
simulated: every node gets the average share of the datagrams (a mean-field model).
"""

from __future__ import annotations

from math import ceil, exp, log1p

from gossipgroups.config import Config
from gossipgroups.plan.curve import Curve
from gossipgroups.plan.network import Network
from gossipgroups.protocol.convergence.tracker import ASKED, IMPATIENCE, LONGEST_RETRY, RETRY_GROWTH
from gossipgroups.protocol.gossip import BESIDE_TREES, has_trees
from gossipgroups.protocol.spanning import BRANCHES
from gossipgroups.protocol.swim.dissemination import retransmit_limit

GRID_STEPS = 800
"""Steps of a curve. A thousand more change no result by 1 %."""
RETRIES = 24
"""How many times a node asks, at most, in this model."""
CHILD_HOPS = 2.5
"""Hops until a node has received what its children send at once. Fitted to the simulator."""
NEGLIGIBLE = 1e-6
ALMOST = 1 - NEGLIGIBLE


def rumour_arrival(
    config: Config, network: Network, nodes: int, step: float, *, along_tree: bool = False
) -> Curve:
    """Return when one node has received a rumour, in seconds after its creation."""
    if nodes == 1:
        return Curve(step, [1.0] * (GRID_STEPS + 1))
    fanout = min(config.fanout, nodes - 1)
    tree = _Tree(network, nodes, step) if along_tree and has_trees(nodes, config) else None
    fraction, reached = [1 / nodes], [0.0]
    # A node sends a rumour a limited number of times. The first round and the message to its parent count.
    # If none are left, nodes without the rumour are asked about their view. They repair it after a gossip
    # interval without other changes.
    pushed = 0 if nodes <= 1 + BRANCHES else 1
    spare = retransmit_limit(config.retransmit_multiplier, nodes) - fanout - pushed
    in_time = ceil(GRID_STEPS * step / config.gossip_interval)  # later ones are beyond the grid
    rounds = range(1, 1 + min(max(0, spare) // config.fanout, in_time))
    again = [int(config.gossip_interval * each / step) for each in rounds]
    silent_for = 0.0 if spare > 0 else config.gossip_interval
    # The wait starts again with each message from a child.
    child_delay = CHILD_HOPS * network.hop
    below = [
        int((each + child_delay) / step) for each in retry_times(config, IMPATIENCE) if each >= silent_for
    ]
    at_once = _push_pressure(network, BESIDE_TREES if tree else fanout, nodes)
    later = _push_pressure(network, fanout, nodes)
    asked = -log1p(-min(network.arrives, ALMOST))
    delays = [(seconds / step, p) for seconds, p in network.hops()]
    pressure = 0.0

    def began(index: int, waits: list[int]) -> float:
        """Return the share of nodes that received the rumour one of these waits ago, and so send now."""
        return sum(reached[index - each] - reached[index - each - 1] for each in waits if index > each)

    for index in range(1, GRID_STEPS + 1):
        reached.append(sum(p * _interpolate(fraction, index - delay) for delay, p in delays))
        pressure += at_once * began(index, [0]) + later * began(index, again)
        # A parent asks up to `ASKED` of its children from which it has received nothing.
        missing = max(1.0, BRANCHES * (1 - fraction[-1]))
        pressure += min(1.0, ASKED / missing) * asked * began(index, below)
        missed = exp(-pressure)
        known = 1 - (1 - 1 / nodes) * missed if tree is None else tree.step(index, missed)
        fraction.append(max(fraction[-1], known))
    return Curve(step, fraction)


class _Tree:
    """How far a rumour has come along a tree. It starts at a node on the largest level."""

    def __init__(self, network: Network, nodes: int, step: float) -> None:
        self._sizes = level_sizes(nodes)
        self._nodes = nodes
        self._arrives = network.arrives
        self._delays = [(seconds / step, p) for seconds, p in network.hops()]
        origin = self._sizes.index(max(self._sizes))
        # For each level: the share of nodes that have received the rumour, the share that have it from a node
        # other than their parent, and the probability that the ancestor of the origin has it.
        self._received = [[float(level == origin) / size] for level, size in enumerate(self._sizes)]
        self._not_from_parent = [[0.0] for _ in self._sizes]
        self._ancestors = [[float(level == origin)] for level in range(origin + 1)]

    def step(self, index: int, missed: float) -> float:
        """Return the share of nodes that have received it. Random messages have missed the share `missed`."""
        last = len(self._sizes) - 1
        for level in range(len(self._ancestors) - 2, -1, -1):
            self._ancestors[level].append(self._arrived(self._ancestors[level + 1], index))
        self._ancestors[-1].append(1.0)
        for level in range(last, -1, -1):
            from_below = 0.0
            if level < last:
                each = self._arrived(self._not_from_parent[level + 1], index)
                from_below = 1 - (1 - each) ** (self._sizes[level + 1] / self._sizes[level])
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
    sizes, left, room = [], nodes, 1
    while left > 0:
        sizes.append(min(left, room))
        left -= room
        room *= BRANCHES
    return sizes


def retry_times(config: Config, share: float) -> list[float]:
    """Return when a node that has not converged asks others, in seconds after a change.

    Each wait is multiplied by `share`.
    """
    times, at, wait = [], 0.0, config.settle_retry
    for _ in range(RETRIES):
        at += share * wait
        times.append(at)
        wait = min(RETRY_GROWTH * wait, LONGEST_RETRY * config.settle_retry)
    return times


def _push_pressure(network: Network, receivers: float, nodes: int) -> float:
    """Return a weight for nodes that send to `receivers` others at random.

    If a share `s` of all nodes does so, another node misses all of these datagrams with the probability
    `exp(-s * weight)`.
    """
    return -nodes * log1p(-min(network.arrives * receivers / (nodes - 1), ALMOST))


def _interpolate(curve: list[float], index: float) -> float:
    """Return the value of a curve at a fractional index. It is 0 before the start."""
    if index < 0:
        return 0.0
    whole = int(index)
    if whole + 1 >= len(curve):
        return curve[-1]
    return curve[whole] + (index - whole) * (curve[whole + 1] - curve[whole])
