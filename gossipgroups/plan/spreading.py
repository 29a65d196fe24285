"""Predicts the time from a change to the last callback.

After receiving a change, nodes aggregate acknowledgements up a spanning tree: each waits for its children,
then reports to its parent. The root broadcasts the result down the tree. A lost message is requested again
after a timeout.
"""

from collections.abc import Callable
from dataclasses import dataclass

from gossipgroups.config import Config
from gossipgroups.plan.curve import Curve
from gossipgroups.plan.network import Distribution, Network
from gossipgroups.plan.rumours import GRID_STEPS, level_sizes, retry_times, rumour_arrival
from gossipgroups.protocol.convergence.polls import SUBTREE_RETRY_FACTOR
from gossipgroups.protocol.spanning import BRANCHES

COMPLETE = 0.9995
"""A curve that ends below this probability is recomputed with a longer horizon."""
HORIZON_GROWTH = 2
MAX_HORIZON = 1000.0
DeathCurve = Callable[[Curve], Curve]
"""Maps the arrival time of a suspicion or death report to the time at which the receiver accepts the death.
"""


@dataclass(frozen=True, slots=True)
class Convergence:
    """Convergence time distributions, in seconds since the change or death declaration."""

    any_node: Curve
    """Time until an average node observes convergence."""
    last_node: Curve
    """Time until all nodes observe convergence."""
    root: Curve
    """Time until the root has every acknowledgement."""


def convergence(
    config: Config, network: Network, nodes: int, to_death: DeathCurve | None = None
) -> Convergence:
    """Predict convergence times for a cluster of this size.

    Pass `to_death` if the change is a node failure, because nodes verify death reports before accepting them.
    """
    horizon = (2 * len(level_sizes(nodes)) + 4) * 6 * network.hop
    while True:
        received = rumour_arrival(config, network, nodes, horizon / GRID_STEPS, along_tree=to_death is None)
        too_early = 0.0
        if to_death is not None:
            received = to_death(received)
            # A report is ignored if it arrives before its receiver accepts the death.
            too_early = received.sooner_by(network.hop)
        result = _converge(config, network, nodes, received, too_early)
        if result.last_node.values[-1] >= COMPLETE or horizon > MAX_HORIZON:
            return result
        horizon = max(HORIZON_GROWTH * horizon, 4 * config.settle_retry)


def _converge(config: Config, network: Network, nodes: int, received: Curve, too_early: float) -> Convergence:
    """Derive convergence times from arrival times. `too_early` is the fraction of acks that are ignored."""
    depths = level_sizes(nodes)
    answered = network.arrives**2
    up = _push_delays(
        network, network.arrives * (1 - too_early), retry_times(config, SUBTREE_RETRY_FACTOR), answered
    )
    down = _push_delays(network, network.arrives, retry_times(config, 1.0), answered)
    full = received
    spread = Curve(received.step, [1.0] * len(received.values))
    for above, below in zip(depths[-2::-1], depths[:0:-1], strict=True):
        # Some nodes of a level have all of their possible children, and the others have none.
        fraction = below / (BRANCHES * above) if above > 1 else 1.0
        children = min(BRANCHES, below)
        waited = received.both(full.mixed(up).power(children))
        full = waited.blend(received, fraction)
        spread_below = spread.mixed(down).power(children)
        spread = spread_below.blend(Curve(spread_below.step, [1.0] * len(spread_below.values)), fraction)
    by_level = [full]
    for _ in depths[1:]:
        by_level.append(by_level[-1].mixed(down))
    columns = zip(*(curve.values for curve in by_level), strict=True)
    mean = [sum(n * value for n, value in zip(depths, column, strict=True)) / nodes for column in columns]
    return Convergence(Curve(received.step, mean), full.mixed(spread.distribution(100)), full)


def _push_delays(network: Network, arrives: float, retries: list[float], answered: float) -> Distribution:
    """Return the distribution of a tree message's delivery time, including retries."""
    delays = [(seconds, p * arrives) for seconds, p in network.hops()]
    pending, success = 1 - arrives, answered
    for at in retries:
        delays.append((at + 2 * network.hop, pending * success))
        # From the second retry onwards, two additional nodes are polled.
        pending, success = pending * (1 - success), 1 - (1 - answered) ** 3
    return (*delays, (retries[-1] + 2 * network.hop, pending))
