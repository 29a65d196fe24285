"""The TCP connection ring and its effect on failure detection."""

from dataclasses import replace
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossipgroups.config import Config
from gossipgroups.protocol.groups.replica import Replica
from gossipgroups.protocol.ids import Address
from gossipgroups.protocol.registers import make_node_id
from gossipgroups.protocol.status import Status
from gossipgroups.protocol.swim.connections import (
    MAX_BACKOFF,
    STABLE_AFTER,
    Connection,
    Connections,
    TcpEvent,
)
from gossipgroups.protocol.swim.live import LiveSet
from gossipgroups.protocol.swim.parts import Part
from gossipgroups.protocol.swim.probe import Purpose
from gossipgroups.protocol.versions import OLDEST_PROTOCOL
from gossipgroups.protocol.wire.messages import REFUSED, SILENT, Accusation, Ack, Ping, PingReq
from gossipgroups.testing.connections import SimulatedConnections
from sims.engine import Simulation, address_of
from tests.support.connections import COUNT, Events, connections_of, node
from tests.support.nodes import an_id
from tests.support.rig import PERIOD, TARGET, TIMEOUT, Rig

DETECTION_TIME = 0.05
"""Seconds for all nodes to detect a crash over TCP. Probing alone takes half a period on average."""


@pytest.mark.long
@given(st.lists(st.tuples(st.integers(1, 9), st.integers(0, 2)), min_size=1, max_size=30), st.randoms())
def test_each_process_has_three_incoming_connections(
    processes: list[tuple[int, int]], random: Random
) -> None:
    nodes = [node(number, *process) for number, process in enumerate(processes, 1)]
    wanted = dict[Address, list[Address]]()
    for me in nodes:
        targets = connections_of(me, random.sample(nodes, len(nodes))).wanted
        assert me.listener is not None
        if targets:
            assert me.listener not in wanted, "two nodes in one process both open connections"
            wanted[me.listener] = [attempt.listener for attempt in targets]
    listeners = {register.listener for register in nodes}
    others = len(listeners) - 1
    assert wanted.keys() == (listeners if others else set())
    for listener in wanted:
        assert sum(listener in targets for targets in wanted.values()) == min(COUNT, others)


def test_reconnect_is_immediate_then_backs_off() -> None:
    connection, now = Connection(), 1024.0
    connection.note(TcpEvent.OPENED, now)
    now += STABLE_AFTER
    connection.note(TcpEvent.ENDED, now)
    assert connection.retry_at == now
    waits = []
    for _ in range(12):
        connection.note(TcpEvent.FAILED, now)
        waits.append(connection.retry_at - now)
        now = connection.retry_at
    assert waits == sorted(waits)
    assert waits[0] < 0.01
    assert waits[-1] == MAX_BACKOFF
    connection.note(TcpEvent.OPENED, now)
    connection.note(TcpEvent.ENDED, now)
    assert connection.retry_at - now == MAX_BACKOFF, "a flapping connection must not reset the backoff"


def close_and_refuse(connections, report):
    """Report that the only connection opens and closes, and that the reconnect is refused."""
    for change in (TcpEvent.OPENED, TcpEvent.ENDED, TcpEvent.REFUSED):
        (attempt,) = connections.wanted
        report(attempt, change, 0.0)


def test_ack_shows_that_a_process_which_refuses_tcp_is_not_gone():
    me, peer = node(1, 1), node(2, 2)
    connections = connections_of(me, [me, peer])
    close_and_refuse(connections, connections.changed)
    assert connections.shows_gone(peer.node_id)
    connections.answered(peer.node_id, peer.address, 0.0)
    assert not connections.shows_gone(peer.node_id)
    assert not connections.is_any_gone


def test_closed_port_after_a_refused_reconnect_is_a_death_at_once():
    rig, peer = Rig(4, me=2, config=Config.lan()), node(9, 9, host=9)
    detector = rig.detector
    rig.learn(peer, 0.0)
    detector.connections.node_changed(None, peer)
    detector.connections.answered(peer.node_id, peer.address, 0.0)
    close_and_refuse(detector.connections, detector.connection_changed)
    assert rig.state.replica.nodes[peer.node_id].status is Status.ALIVE
    detector.on_refused(peer.address, 0.0)
    assert rig.gossiped[-1] == peer.become(Status.DEAD)


def rig_with_a_connection():
    """Return the detector of node 2, and a peer to whose verified listener it is connecting."""
    rig, peer = Rig(6, me=2, config=Config.lan()), node(9, 9, host=9)
    rig.learn(peer, 0.0)
    rig.detector.connections.node_changed(None, peer)
    rig.detector.connections.answered(peer.node_id, peer.address, 0.0)
    return rig, peer


def report_closed_port(rig, peer, *accusers):
    for accuser in accusers:
        rig.detector.on_accusation(Accusation(peer.node_id, 0, an_id(accuser), REFUSED), 0.0)


def report_event(rig, change):
    (attempt,) = rig.detector.connections.wanted
    rig.detector.connection_changed(attempt, change, 0.0)


@pytest.mark.parametrize(
    ("change", "status"), [(TcpEvent.OPENED, Status.SUSPECT), (TcpEvent.FAILED, Status.DEAD)]
)
def test_new_connection_cancels_the_earlier_closed_port_reports(change, status):
    rig, peer = rig_with_a_connection()
    report_closed_port(rig, peer, 3, 4)
    assert rig.detector.suspicions.deadline(7, 5) == Config.lan().refused_timeout
    report_event(rig, change)
    rig.detector.tick(Config.lan().refused_timeout)
    assert rig.state.replica.nodes[peer.node_id].status is status


def test_closed_ports_count_as_silence_after_a_suspect_has_accepted_a_connection():
    rig, peer = rig_with_a_connection()
    report_closed_port(rig, peer, 3)
    report_event(rig, TcpEvent.OPENED)
    rig.detector.on_refused(peer.address, 0.0)
    # The same firewall may reject the datagrams to other nodes.
    rig.detector.on_accusation(Accusation(an_id(TARGET), 0, an_id(4), REFUSED), 0.0)
    assert rig.detector.suspicions[peer.node_id].accusers == {an_id(3): REFUSED}
    assert rig.detector.suspicions[an_id(TARGET)].accusers == {an_id(4): SILENT}


def test_suspect_that_accepts_connections_is_probed_again_after_a_failed_probe():
    rig, peer = rig_with_a_connection()
    rig.detector.omit([Part.CORROBORATION])  # so that only the connection starts a probe
    report_closed_port(rig, peer, 3)
    report_event(rig, TcpEvent.OPENED)
    rig.detector.tick(TIMEOUT)
    rig.detector.tick(PERIOD)
    probes = rig.prober.probes_of(peer.node_id)
    assert [probe.begun for probe in probes if probe.purpose is Purpose.CONFIRM] == [PERIOD]


def test_event_of_an_obsolete_attempt_is_ignored():
    rig, peer = rig_with_a_connection()
    (obsolete,) = rig.detector.connections.wanted
    report_event(rig, TcpEvent.FAILED)
    wanted = rig.detector.connections.wanted
    rig.detector.connection_changed(obsolete, TcpEvent.ENDED, 0.0)
    assert rig.detector.connections.wanted == wanted
    assert rig.prober.probes_of(peer.node_id) == []


def test_several_unanswered_probes_after_a_refused_reconnect_are_one_death():
    rig, peer = rig_with_a_connection()
    close_and_refuse(rig.detector.connections, rig.detector.connection_changed)
    rig.detector.probe(peer.node_id, Purpose.ROUND, 0.0)
    assert len(rig.prober.probes_of(peer.node_id)) == 2
    rig.gossiped.clear()
    rig.detector.tick(TIMEOUT)
    assert rig.gossiped == [peer.become(Status.DEAD)]


@pytest.mark.parametrize("is_found_by_a_scan", [False, True])
def test_only_the_lowest_id_of_a_process_opens_connections(is_found_by_a_scan):
    lowest, me, peer = node(1, 1), node(2, 1), node(3, 2)
    assert len(connections_of(lowest, [me, peer]).wanted) == 1
    connections = connections_of(me, [peer, lowest])
    if is_found_by_a_scan:
        connections.node_changed(replace(me, address=address_of(5)), me)  # a move rebuilds the ring
        connections.tick(1.0)
    assert connections.wanted == ()
    connections.check(peer.node_id, 1.0)
    assert connections.wanted == ()


def test_suspect_in_the_own_process_gets_no_busy_check():
    me, sibling, peer = node(1, 1), node(2, 1), node(3, 2)
    connections = connections_of(me, [sibling, peer])
    for suspect in (sibling, peer):
        connections.check(suspect.node_id, 0.0)
    assert [attempt.listener for attempt in connections.wanted if attempt.is_check] == [peer.listener]


STEPS = {
    "node_changed": lambda connections, peer: connections.node_changed(None, node(7, 7)),
    "tick": lambda connections, peer: connections.tick(MAX_BACKOFF),
    "answered": lambda connections, peer: connections.answered(peer.node_id, peer.address, 0.0),
    "suspect": lambda connections, peer: connections.suspect(peer.node_id, 0.0),
    "check": lambda connections, peer: connections.check(peer.node_id, 0.0),
    "suspicion_ended": lambda connections, peer: connections.suspicion_ended(peer.node_id, 0.0),
    "changed": lambda connections, peer: connections.changed(connections.wanted[0], TcpEvent.OPENED, 0.0),
}


def broken_connections():
    """Return connections whose next step fails, and a peer for which every step has work to do."""
    peer = node(2, 2)
    connections = connections_of(node(1, 1), [peer])
    close_and_refuse(connections, connections.changed)
    connections.check(peer.node_id, 0.0)

    def fail(*arguments):
        raise ZeroDivisionError

    connections._update_wanted = connections._insert = fail
    return connections, peer


@pytest.mark.parametrize("step", STEPS)
def test_internal_error_is_reported_once_and_leaves_detection_to_udp(step):
    connections, peer = broken_connections()
    errors = []
    connections.on_error = errors.append
    assert not STEPS[step](connections, peer)
    assert len(errors) == 1
    for later_step in sorted(STEPS.keys() - {"changed"}):
        STEPS[later_step](connections, peer)
    assert [type(error) for error in errors] == [ZeroDivisionError]
    assert connections.wanted == ()
    assert not connections.shows_gone(peer.node_id)


def test_internal_error_propagates_without_a_handler():
    connections, peer = broken_connections()
    with pytest.raises(ZeroDivisionError):
        connections.suspect(peer.node_id, 0.0)


def test_pings_to_unverified_listener_back_off():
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
    assert (delays[0], delays[-1]) == (STABLE_AFTER, MAX_BACKOFF)
    connections.answered(peer.node_id, peer.address, now)
    assert connections.wanted


def cluster(seed: int, nodes: int = 8, config: Config = Config.lan()) -> tuple[Simulation, Events]:
    events = Events()
    simulation = Simulation(seed, config, watchers=[events])
    for host in range(nodes):
        simulation.start(address_of(host), seeds=[address_of(0)])
    # Every pair is probed in each cycle of `nodes - 1` periods, but the first cycle may be incomplete.
    simulation.advance(2 * nodes * config.probe_period)
    assert not events.failed
    return simulation, events


@pytest.mark.parametrize("seed", range(3))
def test_crash_is_detected_immediately(seed: int) -> None:
    simulation, events = cluster(seed)
    crashed_at = simulation.now
    simulation.crash(simulation.processes[address_of(seed)])
    simulation.advance(DETECTION_TIME)
    assert len(events.failed) == 7
    simulation.advance(5)
    assert len(events.failed) == 7
    assert max(events.failed) - crashed_at < DETECTION_TIME


@pytest.mark.long
@pytest.mark.usefixtures("untraced_test")
def test_blocked_tcp_does_not_slow_crash_detection() -> None:
    def detection_time(seed: int, connections: int, *, blocked: bool) -> float:
        simulation, events = cluster(seed, config=Config.lan().but(connections=connections))
        if blocked:
            simulation.tcp.blocked.update(process.host for process in simulation.processes.values())
            simulation.tcp.reset()
        simulation.advance(5 + seed / 10)
        crashed_at = simulation.now
        simulation.crash(simulation.processes[address_of(1)])
        simulation.advance(5)
        assert len(events.failed) == 7
        return max(events.failed) - crashed_at

    blocked = [detection_time(seed, 3, blocked=True) for seed in range(0, 10, 2)]
    without = [detection_time(seed, 0, blocked=False) for seed in range(0, 10, 2)]
    assert max(blocked) < 1.2 * Config.lan().probe_period
    # The runs of a pair differ by a few latencies. Only if the crash falls that close to a probe, which is
    # rare, can one of them wait for the next probe.
    delays = sorted(slow - usual for slow, usual in zip(blocked, without, strict=True))
    assert delays[-2] < 0.01, delays


def test_connection_resets_cause_no_suspicions() -> None:
    simulation, events = cluster(1)
    for _ in range(20):
        simulation.tcp.reset()
        simulation.advance(0.7)
    assert (events.suspected, events.failed) == (0, [])


@pytest.mark.long
@pytest.mark.parametrize("everywhere", [False, True])
def test_brief_udp_rejection_causes_no_false_failures(everywhere: bool) -> None:
    simulation, events = cluster(2)
    hosts = [process.host for process in simulation.processes.values()]
    for _ in range(3):
        simulation.rejecting.update(hosts if everywhere else hosts[:1])
        simulation.advance(0.3)
        simulation.rejecting.clear()
        simulation.advance(5)
    assert events.suspected
    assert not events.failed


def test_graceful_stop_causes_no_suspicions() -> None:
    simulation, events = cluster(3)
    for process in list(simulation.processes.values())[1:]:
        simulation.stop(process)
        simulation.advance(1)
    assert len(simulation.processes) == 1
    assert (events.suspected, events.failed) == (0, [])


def test_connects_only_to_verified_listeners() -> None:
    """Without keys, any participant can forge a register with an arbitrary address."""
    simulation, _ = cluster(4, nodes=2)
    (first, _) = simulation.processes.values()
    forged = node(1, 22, host=100)
    first.node._merge(forged, first.clock.read(simulation.now))
    for _ in range(50):
        simulation.advance(0.01)
        assert [attempt.listener for attempt in first.node.connections] == [address_of(1)]


def test_indirect_probe_does_not_verify_listener() -> None:
    rig = Rig(4, config=Config.lan())
    rig.detector.probe(an_id(TARGET), Purpose.ROUND, 0.0)
    ((_, ping),) = rig.sent()
    assert isinstance(ping, Ping)
    rig.detector.tick(1.0)  # reveals the ping number to the relays
    assert any(isinstance(section, PingReq) for _, section in rig.sent())
    rig.detector.on_ack(an_id(TARGET), Ack(ping.number, 0), 1.1)
    assert not rig.detector.connections._reached
    rig.detector.probe(an_id(TARGET), Purpose.ROUND, 2.0)
    direct = next(section for _, section in rig.sent() if isinstance(section, Ping))
    rig.detector.on_ack(an_id(TARGET), Ack(direct.number, 0), 2.1)
    assert rig.detector.connections._reached


@pytest.mark.long
@pytest.mark.parametrize("pause", [0.15, 0.6])
def test_short_pause_is_tolerated_while_tcp_is_refused(pause: float) -> None:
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


def test_address_change_at_same_incarnation_does_not_raise() -> None:
    simulation, _ = cluster(4, nodes=3)
    first = next(iter(simulation.processes.values()))
    for number in range(22, 40):
        forged = node(number, number, host=number)
        first.node._merge(forged, first.clock.read(simulation.now))
        moved = replace(forged, address=address_of(number + 100), status=Status.SUSPECT)
        first.node._merge(moved, first.clock.read(simulation.now))
        simulation.advance(0.15)
    assert first.running


@pytest.mark.parametrize("change", TcpEvent)
def test_node_survives_taking_over_connected_peer_address(change: TcpEvent) -> None:
    simulation, _ = cluster(4, nodes=3)
    mover = next(iter(simulation.processes.values()))
    now, attempt = mover.clock.read(simulation.now), mover.node.connections[0]
    mover.node.move(Address(attempt.listener.host, mover.node.state.own.address.port), now)
    assert mover.node.state.own.listener == attempt.listener
    mover.node.connection_changed(attempt, change, now)
    mover.node.tick(now)
    assert mover.node.state.own.status is Status.ALIVE


def test_suspects_sharing_a_process_are_checked_independently() -> None:
    nodes = [node(number, number, host=number) for number in range(1, 8)]
    first, sibling = nodes[6], node(20, 7, host=7)
    connections = connections_of(nodes[0], [*nodes, sibling])
    for suspect in (first, sibling):
        connections.suspect(suspect.node_id, 1.0)
    for attempt in connections.wanted:
        connections.changed(attempt, TcpEvent.OPENED, 1.1)
    connections.suspicion_ended(first.node_id, 1.2)
    assert connections.shows_alive(sibling.node_id)
    assert not connections.shows_alive(first.node_id)


def test_removed_suspects_release_their_connections() -> None:
    nodes = [node(number, number, host=number) for number in range(1, 8)]
    connections = connections_of(nodes[0], nodes)
    before = len(connections.wanted)
    for suspect in nodes[1:]:
        connections.suspect(suspect.node_id, 2.0)
        del connections._replica.nodes[suspect.node_id]
        connections.suspicion_ended(suspect.node_id, 2.1)
    assert len(connections.wanted) == before


@pytest.mark.parametrize("change", [TcpEvent.REFUSED, TcpEvent.FAILED])
def test_reconnect_delay_stays_bounded_for_a_month(change):
    connection, now = Connection(), 0.0
    while connection.retry_at < 30 * 86_400:
        now = connection.retry_at
        connection.note(change, now)
    assert connection.retry_at - now == pytest.approx(MAX_BACKOFF)


def cluster_with_proxy(seed, nodes=3, **config):
    """Return a cluster, its events, and the process that has a proxy in front of it."""
    simulation, events = cluster(seed, nodes, Config.lan().but(**config))
    target = simulation.processes[address_of(1)]
    simulation.tcp.start_proxy(target.host)
    simulation.tcp.reset()
    simulation.advance(2 + seed / 7)
    return simulation, events, target


@pytest.mark.parametrize("is_marked", [True, False])
@pytest.mark.parametrize("nodes", [2, 3, 5])
def test_exit_of_a_proxy_during_loss_is_harmless_only_with_the_mark(nodes, is_marked, monkeypatch):
    monkeypatch.setattr(SimulatedConnections, "is_marked", is_marked)
    simulation, events, target = cluster_with_proxy(nodes, nodes)
    simulation.tcp.end_proxy(target.host)
    simulation.block(target)
    simulation.advance(0.4)
    simulation.unblock(target)
    simulation.advance(4)
    assert bool(events.failed) != is_marked


@pytest.mark.long
@pytest.mark.usefixtures("untraced_test")
@pytest.mark.parametrize("has_icmp", [True, False])
def test_proxy_does_not_slow_crash_detection(has_icmp):
    def detection_time(seed, **config):
        simulation, events, target = cluster_with_proxy(seed, **config)
        crashed_at = simulation.now
        if has_icmp:
            simulation.crash(target)
        else:
            simulation.pause(target, busy=True)  # silence, and a proxy that still accepts
        assert simulation.advance_until(lambda: len(events.failed) == 2, within=5)
        return max(events.failed) - crashed_at

    proxied = [detection_time(seed) for seed in range(4)]
    without_tcp = [detection_time(seed, connections=0) for seed in range(4)]
    # The phase of the probes decides up to one period. Trusting the proxy would cost several.
    assert sum(proxied) - sum(without_tcp) <= len(proxied) * Config.lan().probe_period * 0.75


@given(st.randoms(), st.booleans())
def test_node_id_advertises_the_mark(random, is_marked):
    register = replace(node(1, 1), node_id=make_node_id(random, 60, 7946, is_listener_marked=is_marked))
    assert (register.is_listener_marked, register.grace, register.listener.port) == (is_marked, 60, 7946)
    assert not replace(register, protocols=OLDEST_PROTOCOL - 1).is_listener_marked


def test_connection_is_renewed_when_an_unmarked_process_takes_over_the_listener():
    marked = replace(node(2, 2), node_id=make_node_id(Random(0), 60, 2, is_listener_marked=True))
    unmarked = replace(node(3, 2), node_id=make_node_id(Random(1), 60, 2, is_listener_marked=False))
    connections = connections_of(node(1, 1), [unmarked, marked])
    [stale] = connections.wanted
    assert stale.is_marked
    connections.changed(stale, TcpEvent.PROXIED, 0.1)
    connections.answered(unmarked.node_id, unmarked.address, 0.2)
    [renewed] = connections.wanted
    assert not renewed.is_marked
    assert connections.changed(renewed, TcpEvent.OPENED, 0.3)
    assert connections.changed(renewed, TcpEvent.ENDED, 5.0)
    assert connections.is_reconnecting(unmarked.node_id)
