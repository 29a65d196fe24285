"""The mechanisms to disable, each with the scenario that should show its gain. Add a row for a new one."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from sims.experiments.ablation import scenarios
from sims.experiments.ablation.stubs import do_nothing, returning


@dataclass(frozen=True, slots=True, kw_only=True)
class Mechanism:
    """One row of the table."""

    target: str
    """The method to replace, as `module:Class.method` below `gossipgroups`."""
    stub: Callable[..., object] = do_nothing
    scenario: Callable[[int, int], float]
    nodes: int
    situation: str
    cost: str
    """What the scenario returns, with its unit. Lower is better."""
    seeds: int = 3


MECHANISMS = {
    "sweep": Mechanism(
        target="protocol.swim.sweep:Sweep._begin",
        stub=returning([]),
        scenario=scenarios.lose_most_machines,
        nodes=32,
        situation="all but three machines are lost",
        cost="last leave, s",
    ),
    "detours": Mechanism(
        target="protocol.swim.detours:Detours.suspicion_ended",
        scenario=scenarios.leave_one_relay,
        nodes=16,
        situation="a node reaches only one peer for a minute",
        cost="false deaths",
    ),
    "awaited-probes": Mechanism(
        target="protocol.swim.detector:Detector.probe_awaited",
        scenario=scenarios.join_after_loss,
        nodes=16,
        situation="a member joins as a machine is lost",
        cost="last join, s",
        seeds=5,
    ),
    "icmp-rate-limit": Mechanism(
        target="protocol.swim.closed_port_hosts:ClosedPortHosts.may_withhold",
        stub=returning(False),
        scenario=scenarios.kill_crowded_host,
        nodes=32,
        situation="24 nodes on one host are killed",
        cost="last leave, s",
    ),
    "early-acks": Mechanism(
        target="protocol.convergence.early:EarlyAcks.keep",
        scenario=scenarios.kill_one,
        nodes=32,
        situation="a process is killed",
        cost="last leave, ms",
        seeds=5,
    ),
    "roll-call": Mechanism(
        target="protocol.convergence.roll_call:RollCall.status_changed",
        scenario=scenarios.stop_together,
        nodes=24,
        situation="all but one stop, at 20% loss without ICMP",
        cost="last exit, s",
    ),
}
