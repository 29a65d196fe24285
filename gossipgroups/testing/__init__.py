"""Runs programs that use coordinators on a simulated network, in virtual time.

Import these names from `gossipgroups.testing`, except `schedules` and `PATIENT`, which are in
`gossipgroups.testing.strategies`, and the two functions of `gossipgroups.testing.rpc`.

The guide is docs/testing.md, and docs/simulated-network.md says how the simulation differs from real hosts.
"""

from gossipgroups.testing.cluster import Cluster, RunningHosts
from gossipgroups.testing.latency import Constant, Exponential, Latency, LogNormal, Recorded, Uniform
from gossipgroups.testing.medium import Line
from gossipgroups.testing.network import SimulatedNetwork
from gossipgroups.testing.schedule import Schedule, history_of
from gossipgroups.testing.steps import (
    BadLines,
    Busy,
    Cordon,
    Crash,
    Cut,
    Heal,
    Off,
    Partition,
    Pause,
    Resume,
    Start,
    Step,
    Stop,
    Tick,
    Uncordon,
    Wait,
)
from gossipgroups.testing.threads.turns import NotSimulated

__all__ = [
    "BadLines",
    "Busy",
    "Cluster",
    "Constant",
    "Cordon",
    "Crash",
    "Cut",
    "Exponential",
    "Heal",
    "Latency",
    "Line",
    "LogNormal",
    "NotSimulated",
    "Off",
    "Partition",
    "Pause",
    "Recorded",
    "Resume",
    "RunningHosts",
    "Schedule",
    "SimulatedNetwork",
    "Start",
    "Step",
    "Stop",
    "Tick",
    "Uncordon",
    "Uniform",
    "Wait",
    "history_of",
]
