"""TCP connections between processes: who connects to whom, and what their ends do to the failure detector."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossipgroups.config import Config
from gossipgroups.events import Event, NodeFailed, NodeSuspected
from gossipgroups.protocol.groups.replica import Replica
from gossipgroups.protocol.ids import Address, NodeId
from gossipgroups.protocol.registers import NodeRegister
from gossipgroups.protocol.status import Status
from gossipgroups.protocol.swim.connections import LONGEST, STEADY, Change, Connection, Connections
from gossipgroups.protocol.swim.live import LiveSet
from gossipgroups.protocol.swim.probe import Purpose
from gossipgroups.protocol.wire.messages import Ack, Ping, PingReq
from sims.engine import Process, Simulation, Watcher, address_of
from tests.support.nodes import an_id
from tests.support.rig import TARGET, Rig

COUNT = 3
NOTICED = 0.05
"""Seconds after which all know a crash that a connection has shown. By pings, it takes half a period."""


def node(number: int, port: int, place: int = 0) -> NodeRegister:
    """A node whose process listens at a port of a host."""
    node_id = NodeId(number.to_bytes(6, "big") + port.to_bytes(2, "big"))
    return NodeRegister(node_id, 0, Status.ALIVE, address_of(place, 1000 + number), f"node-{number}")


def connections_of(me: NodeRegister, nodes: Sequence[NodeRegister]) -> Connections:
    """The connections of a node that has learnt of the others in this order, and reaches all."""
    replica, live = Replica(), LiveSet()
    connections = Connections(me.node_id, replica, live, COUNT)
    for register in [me, *(each for each in nodes if each is not me)]:
        replica.merge(register)
        live.add(register.node_id)
        if register is not me:
            connections.node_changed(None, register)
    connections.tick(0.0)
    for register in nodes:
        connections.answered(register.node_id, register.address, 0.0)
    return connections


@given(st.lists(st.tuples(st.integers(1, 9), st.integers(0, 2)), min_size=1, max_size=30), st.randoms())
def test_each_process_is_connected_to_by_three_others(
    processes: list[tuple[int, int]], random: Random
) -> None:
    nodes = [node(number, *process) for number, process in enumerate(processes, 1)]
    wanted = dict[Address, list[Address]]()
    for me in nodes:
        held = connections_of(me, random.sample(nodes, len(nodes))).wanted
        assert me.listener is not None
        if held:
            assert me.listener not in wanted, "two nodes of one process connect it"
            wanted[me.listener] = [each.listener for each in held]
    listeners = {each.listener for each in nodes}
    others = len(listeners) - 1
    assert wanted.keys() == (listeners if others else set())
    for listener in wanted:
        assert sum(listener in held for held in wanted.values()) == min(COUNT, others)


def test_a_connection_that_has_ended_is_made_again_at_once_and_then_ever_later() -> None:
    connection, now = Connection(), 1024.0
    connection.note(Change.OPENED, now)
    now += STEADY
    connection.note(Change.ENDED, now)
    assert connection.retry_at == now
    waits = []
    for _ in range(12):
        connection.note(Change.FAILED, now)
        waits.append(connection.retry_at - now)
        now = connection.retry_at
    assert waits == sorted(waits)
    assert waits[0] < 0.01
    assert waits[-1] == LONGEST
    connection.note(Change.OPENED, now)
    connection.note(Change.ENDED, now)
    assert connection.retry_at - now == LONGEST, "one that opens and ends all the time"


def test_pings_of_an_unreached_listener_back_off():
    me, peer = node(1, 1), node(2, 2)
    replica, live = Replica(), LiveSet()
    connections = Connections(me.node_id, replica, live, COUNT)
    for register in (me, peer):
        replica.merge(register)
        live.add(register.node_id)
    connections.node_changed(None, peer)
    now, delays = 0.0, []
    for _ in range(10_000):
        assert connections.tick(now) == [peer.node_id]
        delays.append(connections.deadline - now)
        now = connections.deadline
    assert (delays[0], delays[-1]) == (STEADY, LONGEST)
    connections.answered(peer.node_id, peer.address, now)
    assert connections.wanted


class Events(Watcher):
    """The deaths and suspicions that were reported, with their times."""

    def __init__(self) -> None:
        self.failed: list[float] = []
        self.suspected = 0

    def began(self, simulation: Simulation) -> None:
        self._simulation = simulation

    def called(self, process: Process, events: Sequence[Event], outcomes: Sequence[object]) -> None:
        self.failed += [self._simulation.now for each in events if isinstance(each, NodeFailed)]
        self.suspected += sum(isinstance(each, NodeSuspected) for each in events)


def cluster(seed: int, nodes: int = 8, config: Config = Config.lan()) -> tuple[Simulation, Events]:
    events = Events()
    simulation = Simulation(seed, config, watchers=[events])
    for place in range(nodes):
        simulation.start(address_of(place), seeds=[address_of(0)])
    simulation.advance(nodes * config.probe_period + 2)  # by then, all have answered all
    assert not events.failed
    return simulation, events


@pytest.mark.parametrize("seed", range(3))
def test_a_crash_is_known_at_once(seed: int) -> None:
    simulation, events = cluster(seed)
    at = simulation.now
    simulation.crash(simulation.processes[address_of(seed)])
    simulation.advance(NOTICED)
    assert len(events.failed) == 7
    simulation.advance(5)
    assert len(events.failed) == 7
    assert max(events.failed) - at < NOTICED


@pytest.mark.usefixtures("untraced_test")
def test_where_no_tcp_passes_a_crash_is_known_as_soon_as_without_connections() -> None:
    def last(seed: int, connections: int, *, blocked: bool) -> float:
        simulation, events = cluster(seed, config=Config.lan().but(connections=connections))
        if blocked:
            simulation.tcp.blocked.update(process.host for process in simulation.processes.values())
            simulation.tcp.reset()
            simulation.advance(5)
        simulation.advance(seed / 10)
        at = simulation.now
        simulation.crash(simulation.processes[address_of(1)])
        simulation.advance(5)
        assert len(events.failed) == 7
        return max(events.failed) - at

    blocked = [last(seed, 3, blocked=True) for seed in range(0, 10, 2)]
    without = [last(seed, 0, blocked=False) for seed in range(0, 10, 2)]
    assert sum(blocked) <= 1.2 * sum(without)


def test_lost_connections_of_living_processes_suspect_nobody() -> None:
    simulation, events = cluster(1)
    for _ in range(20):
        simulation.tcp.reset()
        simulation.advance(0.7)
    assert (events.suspected, events.failed) == (0, [])


@pytest.mark.parametrize("everywhere", [False, True])
def test_a_firewall_that_rejects_datagrams_for_a_moment_kills_nobody(everywhere: bool) -> None:
    simulation, events = cluster(2)
    hosts = [process.host for process in simulation.processes.values()]
    for _ in range(3):
        simulation.rejecting.update(hosts if everywhere else hosts[:1])
        simulation.advance(0.3)
        simulation.rejecting.clear()
        simulation.advance(5)
    assert events.suspected
    assert not events.failed


def test_a_graceful_stop_suspects_nobody() -> None:
    simulation, events = cluster(3)
    for process in list(simulation.processes.values())[1:]:
        simulation.stop(process)
        simulation.advance(1)
    assert len(simulation.processes) == 1
    assert (events.suspected, events.failed) == (0, [])


def test_only_who_answers_is_connected_to() -> None:
    """Whoever takes part without keys can write a register with any address."""
    simulation, _ = cluster(4, nodes=2)
    (first, _) = simulation.processes.values()
    forged = node(1, 22, place=100)
    first.node._merge(forged, first.clock.read(simulation.now))
    for _ in range(50):
        simulation.advance(0.01)
        assert [each.listener for each in first.node.connections] == [address_of(1)]


def test_a_relay_cannot_answer_in_the_name_of_a_node_that_is_not_there() -> None:
    rig = Rig(4, config=Config.lan())
    rig.detector.probe(an_id(TARGET), Purpose.ROUND, 0.0)
    ((_, ping),) = rig.sent()
    assert isinstance(ping, Ping)
    rig.detector.tick(1.0)  # now others know the number
    assert any(isinstance(section, PingReq) for _, section in rig.sent())
    rig.detector.on_ack(an_id(TARGET), Ack(ping.number, 0), 1.1)
    assert not rig.detector.connections._reached
    rig.detector.probe(an_id(TARGET), Purpose.ROUND, 2.0)
    direct = next(section for _, section in rig.sent() if isinstance(section, Ping))
    rig.detector.on_ack(an_id(TARGET), Ack(direct.number, 0), 2.1)
    assert rig.detector.connections._reached


@pytest.mark.parametrize("pause", [0.15, 0.6])
def test_a_pause_is_forgiven_also_while_tcp_is_refused(pause: float) -> None:
    simulation, events = cluster(0)
    simulation.tcp.refusing.update(process.host for process in simulation.processes.values())
    simulation.tcp.reset()
    simulation.advance(20)
    process = simulation.processes[address_of(1)]
    for _ in range(4):
        simulation.pause(process)
        simulation.advance(pause)
        simulation.resume(process)
        simulation.advance(5.13)
    assert not events.failed


def test_two_addresses_of_a_node_that_has_never_refuted_end_no_turn() -> None:
    simulation, _ = cluster(4, nodes=3)
    first = next(iter(simulation.processes.values()))
    for number in range(22, 40):
        forged = node(number, number, place=number)
        first.node._merge(forged, first.clock.read(simulation.now))
        moved = replace(forged, address=address_of(number + 100), status=Status.SUSPECT)
        first.node._merge(moved, first.clock.read(simulation.now))
        simulation.advance(0.15)
    assert first.running


@pytest.mark.parametrize("change", Change)
def test_a_node_that_takes_over_the_address_of_a_connected_process_stays_alive(change: Change) -> None:
    simulation, _ = cluster(4, nodes=3)
    mover = next(iter(simulation.processes.values()))
    now, attempt = mover.clock.read(simulation.now), mover.node.connections[0]
    mover.node.move(Address(attempt.listener.host, mover.node.state.own.address.port), now)
    assert mover.node.state.own.listener == attempt.listener
    mover.node.connection_changed(attempt, change, now)
    mover.node.tick(now)
    assert mover.node.state.own.status is Status.ALIVE


def test_each_suspect_of_a_process_is_verified_until_its_own_suspicion_ends() -> None:
    nodes = [node(number, number, place=number) for number in range(1, 8)]
    one, twin = nodes[6], node(20, 7, place=7)
    connections = connections_of(nodes[0], [*nodes, twin])
    for each in (one, twin):
        connections.suspect(each.node_id, 1.0)
    for attempt in connections.wanted:
        connections.changed(attempt, Change.OPENED, 1.1)
    connections.suspicion_ended(one.node_id, 1.2)
    assert connections.shows_alive(twin.node_id)
    assert not connections.shows_alive(one.node_id)


def test_suspects_that_have_moved_or_are_forgotten_leave_nothing_behind() -> None:
    nodes = [node(number, number, place=number) for number in range(1, 8)]
    connections = connections_of(nodes[0], nodes)
    before = len(connections.wanted)
    for suspect in nodes[1:]:
        connections.suspect(suspect.node_id, 2.0)
        del connections._replica.nodes[suspect.node_id]
        connections.suspicion_ended(suspect.node_id, 2.1)
    assert len(connections.wanted) == before


@pytest.mark.parametrize("change", [Change.REFUSED, Change.FAILED])
def test_reconnect_delay_stays_bounded_for_a_month(change):
    connection, now = Connection(), 0.0
    while connection.retry_at < 30 * 86_400:
        now = connection.retry_at
        connection.note(change, now)
    assert connection.retry_at - now == pytest.approx(LONGEST)
