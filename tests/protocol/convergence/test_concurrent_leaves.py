"""Nodes that stop together or beside busy peers finish in time, and the remaining nodes see them leave."""

import pytest
import trio

from gossipgroups import Config, NodeFailed, NodeSuspected, open_coordinator
from gossipgroups.protocol.status import Status
from gossipgroups.testing import SimulatedNetwork
from gossipgroups.testing.medium import Line
from sims.engine import Simulation, Watcher, address_of
from tests.support.nodes import Wire, a_node, an_address
from tests.tiers import defer


def stop_together(seed, size, staying, loss, *, reports_closed_ports):
    simulation = Simulation(seed)
    processes = [simulation.start(address_of(number), seeds=[address_of(0)]) for number in range(size)]
    simulation.advance(2)
    assert all(len(process.node.state.live) == size for process in processes)
    simulation.medium.line = Line(loss=loss)
    if not reports_closed_ports:
        simulation.silent.update(process.host for process in processes)
    for process in processes[staying:]:
        simulation.after(simulation.random.uniform(0, 0.002), simulation.stop, process)
    return simulation, processes[:staying], processes[staying:]


@pytest.mark.long
@pytest.mark.usefixtures("untraced_test")
@pytest.mark.parametrize(
    ("loss", "reports_closed_ports"), defer([(0, True), (0.2, False)], to="extended", keep=[(0, True)])
)
def test_concurrent_leaves_are_confirmed_promptly(loss, reports_closed_ports):
    unconfirmed = 0
    for seed, staying in enumerate([0, 1, 10] * 3):
        simulation, stayers, leavers = stop_together(
            seed, 24, staying, loss, reports_closed_ports=reports_closed_ports
        )
        simulation.advance(simulation.config.leave_timeout / 2)
        unconfirmed += len(leavers) - simulation.tally["stopped, told"]
        for stayer in stayers:
            nodes = stayer.node.state.replica.nodes
            assert {nodes[leaver.node.node_id].status for leaver in leavers} == {Status.LEFT}
    # With this loss, about one leaver in a thousand misses every confirmation from peers that then stop.
    assert unconfirmed <= (2 if loss else 0)


def test_node_that_has_left_reports_no_failure():
    """It may have missed the other node's leave, so a closed port proves nothing."""

    class Failures(Watcher):
        def called(self, process, events, outcomes):
            reporters.update(process for event in events if isinstance(event, NodeFailed | NodeSuspected))

    reporters = set()
    simulation = Simulation(1, watchers=[Failures()])
    stayer, leaver, gone = (simulation.start(address_of(n), seeds=[address_of(0)]) for n in range(3))
    simulation.advance(5)
    simulation.crash(gone)
    simulation.stop(leaver)
    simulation.advance(2)
    assert leaver.node.state.replica.nodes[gone.node.node_id].status is Status.DEAD
    assert reporters == {stayer}


def test_leaves_of_isolated_nodes_are_not_acknowledged():
    simulation, _, leavers = stop_together(0, 5, 2, 1.0, reports_closed_ports=False)
    simulation.advance(simulation.config.leave_timeout + 0.1)
    assert simulation.tally["stopped, not told"] == len(leavers)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize(("size", "busy"), [(2, 1), (3, 2), (6, 4)])
def test_busy_peers_do_not_report_a_leave_as_a_failure(seed, size, busy):
    class Failures(Watcher):
        def called(self, process, events, outcomes):
            failed.extend(event.node_id for event in events if isinstance(event, NodeFailed))

    failed = []
    simulation = Simulation(seed, config=Config.lan().but(busy_timeout=600), watchers=[Failures()])
    leaver, *peers = (simulation.start(address_of(number), seeds=[address_of(0)]) for number in range(size))
    simulation.advance(5)
    for peer in peers[:busy]:
        simulation.pause(peer, busy=True)
    # A node that few peers answer probes slowly.
    simulation.advance_until(lambda: len(leaver.node.state.live.suspects) == busy, 300)
    assert len(leaver.node.state.live.suspects) == busy
    simulation.stop(leaver)
    for peer in peers[:busy]:
        simulation.advance(3)
        simulation.resume(peer)
    simulation.advance(3)
    assert leaver.node.node_id not in failed
    assert {peer.node.state.replica.nodes[leaver.node.node_id].status for peer in peers} == {Status.LEFT}


@pytest.mark.parametrize(("leavers", "warns"), [(1, True), (2, False)])
async def test_leave_timeout_warns_only_if_no_other_node_is_leaving(leavers, warns, autojump_clock, caplog):
    config = Config.lan().but(leave_timeout=0.05)

    async def run(number, stop_at):
        async with open_coordinator(
            f"n{number}", bind=f"10.0.0.{number}:7946", seeds=["10.0.0.1:7946"], config=config
        ):
            await trio.sleep_until(stop_at)

    with SimulatedNetwork(seed=0) as network:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(run, 1, 4)
            for number in range(leavers):
                nursery.start_soon(run, 2 + number, 3)
            await trio.sleep_until(2.99)
            network.pause("10.0.0.1")
            await trio.sleep(0.5)
            assert ("no other node confirmed" in caplog.text) is warns


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("size", [3, 8])
def test_leaving_nodes_keep_retrying_while_they_can_reach_only_each_other(seed, size):
    wire = Wire(size, seed=seed, config=Config.lan())
    wire.run(2)
    while wire.now - wire.sent[-1][0] < 0.01:  # a lost probe makes a suspect, for which no leave waits
        wire.run(0.01)
    stayers, leavers = wire.nodes[:-2], wire.nodes[-2:]
    wire.cut = lambda source, target: (source in leavers) != (target in leavers)
    for node in leavers:
        node.leave(wire.now)
        wire.turn(node)
    wire.run(1)
    assert wire.run_until(lambda: not any(node.is_leaving_with_others for node in leavers), 1)
    assert not any(node.departed for node in leavers)

    wire.cut = lambda source, target: False
    assert wire.run_until(lambda: all(node.departed for node in leavers), Config.lan().leave_timeout)
    for stayer in stayers:
        assert {stayer.state.replica.nodes[node.node_id].status for node in leavers} == {Status.LEFT}


@pytest.mark.parametrize("seed", range(3))
def test_leaving_nodes_acknowledge_each_other_after_gossip_retransmissions_end(seed):
    wire = Wire(2, seed=seed, config=Config.lan())
    wire.run(2)
    for node in wire.nodes:
        node.leave(wire.now)
        node.datagrams(wire.now)  # lost
        node._rumours.drop(node.state.own.key)  # as if all copies had gone to peers that have exited
    for node in wire.nodes:
        wire.turn(node)
    assert wire.run_until(lambda: all(node.departed for node in wire.nodes), 0.5)


def test_roll_call_skips_a_peer_whose_register_was_evicted():
    wire = Wire(1)
    (node,) = wire.nodes
    for number in (1, 2):
        node._merge(a_node(number), 0.0)
    node.leave(0.0)
    node._merge(a_node(3, 0, Status.LEFT), 0.0)
    node.datagrams(0.0)
    node.state.forget(a_node(1))
    node._roll_call.send(node._roll_call.deadline)
    assert [address for _, address in node._drain(0.0)] == [an_address(2)]


def test_closed_port_during_a_roll_call_accounts_for_the_peer_without_a_probe():
    wire = Wire(2)
    assert wire.run_until(wire.agree, 10)
    leaver, gone = wire.nodes
    leaver.leave(wire.now)
    leaver._merge(a_node(3, 0, Status.LEFT), wire.now)
    assert not leaver.departed
    leaver.refused(gone.state.own.address, wire.last_sent(leaver, gone), wire.now)
    assert leaver.departed
    assert gone.node_id not in leaver._prober.unresponsive
