"""Predicts the time from a change to the last callback.

Nodes first receive the change. Then they report along a spanning tree that they have it: each node waits for
all of its children, and reports to its parent. When the root has all reports, the result goes down the tree.
If such a message is lost, the node that waits for it asks for it after some time.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from gossipgroups.config import Config
from gossipgroups.plan.curve import Curve
from gossipgroups.plan.network import Distribution, Network
from gossipgroups.plan.rumours import GRID_STEPS, level_sizes, retry_times, rumour_arrival
from gossipgroups.protocol.convergence.tracker import IMPATIENCE
from gossipgroups.protocol.spanning import BRANCHES

COMPLETE = 0.9995
"""If a curve ends below this probability, it is computed again for a longer time."""
HORIZON_GROWTH = 2
MAX_HORIZON = 1000.0
DeathCurve = Callable[[Curve], Curve]
"""Converts the time at which a node receives a suspicion or death to the time at which it considers the node
dead."""


@dataclass(frozen=True, slots=True)
class Convergence:
    """When a change has converged, in seconds after the first node has made it (or declared a node dead)."""

    any_node: Curve
    """When one node knows that, on average over all nodes."""
    last_node: Curve
    """When all nodes know that."""
    root: Curve
    """When the root of the tree has the reports of all nodes."""


def convergence(
    config: Config, network: Network, nodes: int, to_death: DeathCurve | None = None
) -> Convergence:
    """Return when a change converges in a cluster of this size.

    `to_death` is given if the change is the death of a node. Nodes do not accept a death as soon as they
    receive it.
    """
    horizon = (2 * len(level_sizes(nodes)) + 4) * 6 * network.hop
    while True:
        received = rumour_arrival(config, network, nodes, horizon / GRID_STEPS, along_tree=to_death is None)
        too_early = 0.0
        if to_death is not None:
            received = to_death(received)
            # A report is ignored if it arrives before its receiver knows the death.
            too_early = received.sooner_by(network.hop)
        result = _converge(config, network, nodes, received, too_early)
        if result.last_node.values[-1] >= COMPLETE or horizon > MAX_HORIZON:
            return result
        horizon = max(HORIZON_GROWTH * horizon, 4 * config.settle_retry)


def _converge(config: Config, network: Network, nodes: int, received: Curve, too_early: float) -> Convergence:
    """Return when a change converges that nodes have received at `received`.

    `too_early` is the share of reports that are ignored.
    """
    depths = level_sizes(nodes)
    answered = network.arrives**2
    up = _push_delays(network, network.arrives * (1 - too_early), retry_times(config, IMPATIENCE), answered)
    down = _push_delays(network, network.arrives, retry_times(config, 1.0), answered)
    full = received
    spread = Curve(received.step, [1.0] * len(received.values))
    for above, below in zip(depths[-2::-1], depths[:0:-1], strict=True):
        # Some nodes of a level have all of their possible children, and the others have none.
        share = below / (BRANCHES * above) if above > 1 else 1.0
        children = min(BRANCHES, below)
        waited = received.both(full.mixed(up).power(children))
        full = waited.blend(received, share)
        spread_below = spread.mixed(down).power(children)
        spread = spread_below.blend(Curve(spread_below.step, [1.0] * len(spread_below.values)), share)
    each = [full]
    for _ in depths[1:]:
        each.append(each[-1].mixed(down))
    columns = zip(*(curve.values for curve in each), strict=True)
    mean = [sum(n * value for n, value in zip(depths, column, strict=True)) / nodes for column in columns]
    return Convergence(Curve(received.step, mean), full.mixed(spread.distribution(100)), full)


def _push_delays(network: Network, arrives: float, retries: list[float], answered: float) -> Distribution:
    """Return the seconds until a message has arrived, or its receiver has got an answer to its question."""
    delays = [(seconds, p * arrives) for seconds, p in network.hops()]
    left, now = 1 - arrives, answered
    for at in retries:
        delays.append((at + 2 * network.hop, left * now))
        # From the second time on, two more nodes are asked.
        left, now = left * (1 - now), 1 - (1 - answered) ** 3
    return (*delays, (retries[-1] + 2 * network.hop, left))
