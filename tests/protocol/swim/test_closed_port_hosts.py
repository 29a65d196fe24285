"""A process with many nodes dies: its host reports only some of the closed ports."""

from __future__ import annotations

import pytest

from gossipgroups.protocol.ids import Address
from gossipgroups.protocol.swim.closed_port_hosts import BURST, RECENT, ClosedPortHosts
from sims.engine import Simulation
from sims.engine.process import Process

MANY = 40


def start(simulation: Simulation, host: int, count: int, seeds: list[Process]) -> list[Process]:
    """Start nodes of one process."""
    return [
        simulation.start(
            Address(f"10.0.0.{host}", 7000 + number),
            f"{host}-{number}",
            seeds=[each.address for each in seeds],
        )
        for number in range(count)
    ]


def test_a_host_may_withhold_reports_after_several_of_late() -> None:
    hosts = ClosedPortHosts()
    for port in range(BURST):
        assert not hosts.may_withhold("10.0.0.1", 0.0)
        hosts.reported(Address("10.0.0.1", port), 0.0)
        hosts.reported(Address("10.0.0.2", 1), 0.0)
    assert hosts.may_withhold("10.0.0.1", 0.0)
    assert not hosts.may_withhold("10.0.0.2", 0.0)
    assert not hosts.may_withhold("10.0.0.1", RECENT)


@pytest.mark.usefixtures("untraced_test")
@pytest.mark.parametrize("watchers", [1, 2, 5])
def test_the_crash_of_a_process_with_many_nodes_is_known_within_two_seconds(watchers: int) -> None:
    simulation = Simulation(watchers)
    living = start(simulation, 200, 1, [])
    for host in range(1, watchers):
        living += start(simulation, 200 + host, 1, living[:1])
    dying = start(simulation, 1, MANY, living[:1])
    assert simulation.advance_until(
        lambda: all(len(each.node.state.live) == watchers + MANY for each in living), 20, 0.1
    )
    simulation.advance(3)
    for process in dying:
        simulation.crash(process)
    assert simulation.advance_until(
        lambda: all(len(each.node.state.live) == watchers for each in living), 2, 0.1
    )


@pytest.mark.usefixtures("untraced_test")
@pytest.mark.parametrize("crashed", [1, 10])
@pytest.mark.parametrize("seed", range(4))
def test_a_node_that_stalls_beside_others_that_crash_is_not_taken_for_dead(crashed: int, seed: int) -> None:
    simulation = Simulation(seed)
    watchers = start(simulation, 1, 1, [])
    for host in range(2, 7):
        watchers += start(simulation, host, 1, watchers[:1])
    stalling, *crashing = start(simulation, 9, 1 + crashed, watchers[:1])
    simulation.advance(5)
    for process in crashing:
        simulation.crash(process)
    simulation.pause(stalling)
    simulation.advance(0.5)
    simulation.resume(stalling)
    simulation.advance_until(lambda: all(len(each.node.state.live) == 7 for each in watchers), 10, 0.05)
    assert all(stalling.node.node_id in each.node.state.live for each in watchers)
    simulation.advance(3)
    assert all(each.node.state.replica.nodes[stalling.node.node_id].incarnation < 2 for each in watchers)
    assert all(len(each.node.state.live) == 7 for each in watchers)


def test_a_closed_port_beside_a_node_is_no_reason_to_doubt_itself() -> None:
    simulation = Simulation(1)
    one, gone = start(simulation, 1, 2, [])
    simulation.seek(one, [gone.address])
    simulation.advance(2)
    simulation.crash(gone)
    simulation.advance(5)
    assert one.node.state.live.ids == [one.node.node_id]
