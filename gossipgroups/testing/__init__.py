"""A simulated network in virtual time, for testing programs that use coordinators.

    async def test_crashed_member_leaves_group(autojump_clock):
        with SimulatedNetwork(seed=1, hosts=["alpha", "beta"]) as network:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(network.run, "alpha", agent)
                nursery.start_soon(network.run, "beta", agent)
                ...
                network.crash("alpha")

`agent` opens its coordinator with `gossipgroups.open_coordinator`, as in production. See `docs/testing.md`.
"""

from gossipgroups.testing.latency import Constant, Exponential, Latency, LogNormal, Recorded, Uniform
from gossipgroups.testing.medium import Line
from gossipgroups.testing.network import SimulatedNetwork
from gossipgroups.testing.schedule import Schedule, history_of
from gossipgroups.testing.steps import (
    BadLines,
    Busy,
    Crash,
    Cut,
    Heal,
    Partition,
    Pause,
    Resume,
    Start,
    Step,
    Stop,
    Wait,
)
from gossipgroups.testing.threads.turns import NotSimulated

__all__ = [
    "BadLines",
    "Busy",
    "Constant",
    "Crash",
    "Cut",
    "Exponential",
    "Heal",
    "Latency",
    "Line",
    "LogNormal",
    "NotSimulated",
    "Partition",
    "Pause",
    "Recorded",
    "Resume",
    "Schedule",
    "SimulatedNetwork",
    "Start",
    "Step",
    "Stop",
    "Uniform",
    "Wait",
    "history_of",
]
