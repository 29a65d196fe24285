"""Crash detection when a host rate-limits ICMP port unreachable errors."""

import pytest

from gossipgroups.protocol.ids import Address
from gossipgroups.protocol.registers import NodeRegister
from gossipgroups.protocol.status import Status
from gossipgroups.protocol.swim.closed_port_hosts import BURST, REPORT_LIFETIME, ClosedPortHosts
from gossipgroups.protocol.wire.messages import REFUSED, SILENT
from sims.engine import Simulation
from sims.engine.process import Process
from tests.support.nodes import a_node, an_address, an_id
from tests.support.rig import CONFIG, ME, TARGET, TIMEOUT, Rig

MANY = 40


def start(simulation: Simulation, host: int, count: int, seeds: list[Process]) -> list[Process]:
    """Start `count` nodes on one host."""
    return [
        simulation.start(
            Address(f"10.0.0.{host}", 7000 + number),
            f"{host}-{number}",
            seeds=[seed.address for seed in seeds],
        )
        for number in range(count)
    ]


def test_host_is_assumed_to_rate_limit_after_a_burst_of_icmp_errors() -> None:
    hosts = ClosedPortHosts()
    for port in range(BURST):
        assert not hosts.may_withhold("10.0.0.1", 0.0)
        hosts.reported(Address("10.0.0.1", port), 0.0)
        hosts.reported(Address("10.0.0.2", 1), 0.0)
    assert hosts.may_withhold("10.0.0.1", 0.0)
    assert not hosts.may_withhold("10.0.0.2", 0.0)
    assert not hosts.may_withhold("10.0.0.1", REPORT_LIFETIME)


def report_closed_ports(rig, count):
    """Report closed ports on the target's host, at which no node is known."""
    for port in range(count):
        rig.detector.on_refused(Address(an_address(TARGET).host, port), 0.0)


@pytest.mark.parametrize(("reports", "probed"), [(BURST - 1, BURST + 1), (BURST, 12)])
def test_all_nodes_of_a_rate_limiting_host_are_probed(reports, probed):
    rig = Rig(1)
    for number in range(1, 13):
        address = Address(an_address(TARGET).host, 7000 + number)
        rig.learn(NodeRegister(an_id(number), 0, Status.ALIVE, address, f"n{number}"), 0.0)
    report_closed_ports(rig, reports)
    assert rig.prober.unresponsive == {an_id(number) for number in range(1, probed + 1)}


@pytest.mark.parametrize(("reports", "status"), [(BURST - 1, Status.ALIVE), (BURST, Status.SUSPECT)])
def test_silent_node_of_a_rate_limiting_host_is_suspected_without_waiting_for_relays(reports, status):
    rig = Rig(8)
    report_closed_ports(rig, reports)
    rig.detector.tick(TIMEOUT)
    assert rig.status() is status


@pytest.mark.parametrize(("is_busy", "evidence"), [(False, REFUSED), (True, SILENT)])
def test_silence_on_a_rate_limiting_host_counts_as_a_closed_port_unless_the_node_is_busy(is_busy, evidence):
    rig = Rig(8)
    report_closed_ports(rig, BURST)
    rig.detector.tick(TIMEOUT)
    accusers = rig.detector.suspicions[an_id(TARGET)].accusers
    due = TIMEOUT + CONFIG.silent_timeout - CONFIG.refused_timeout
    rig.detector.tick(due - 0.01)
    assert accusers == {an_id(ME): SILENT}
    assert rig.detector.deadline == due
    if is_busy:
        rig.state.live.busy |= {an_id(TARGET)}
    rig.detector.tick(due)
    assert accusers == {an_id(ME): evidence}


@pytest.mark.parametrize(("reports", "is_lost"), [(BURST - 1, True), (BURST, False)])
def test_silent_death_on_a_rate_limiting_host_is_no_loss(reports, is_lost):
    rig = Rig(8)
    report_closed_ports(rig, reports)
    rig.detector.verify_death(a_node(TARGET, 0, Status.DEAD), 0.0)
    rig.detector.tick(TIMEOUT)
    assert rig.status() is Status.DEAD
    assert (an_id(TARGET) in rig.state.live.lost) is is_lost


@pytest.mark.long
@pytest.mark.usefixtures("untraced_test")
def test_multi_node_crash_is_usually_detected_within_two_seconds() -> None:
    """The kernel's limit on ICMP errors costs one run in twelve up to two more probe periods."""
    seconds = sorted(map(_time_to_detect_a_crash_of_many, [1, 2, 3, 5]))
    assert (seconds[1] <= 2, seconds[-1] <= 4.1) == (True, True), seconds


def _time_to_detect_a_crash_of_many(watchers: int) -> float:
    simulation = Simulation(watchers)
    survivors = start(simulation, 200, 1, [])
    for host in range(1, watchers):
        survivors += start(simulation, 200 + host, 1, survivors[:1])
    dying = start(simulation, 1, MANY, survivors[:1])
    assert simulation.advance_until(
        lambda: all(len(watcher.node.state.live) == watchers + MANY for watcher in survivors), 20, 0.1
    )
    simulation.advance(3)
    for process in dying:
        simulation.crash(process)
    crashed_at = simulation.now
    simulation.advance_until(
        lambda: all(len(watcher.node.state.live) == watchers for watcher in survivors), 5, 0.1
    )
    return round(simulation.now - crashed_at, 3)


@pytest.mark.long
@pytest.mark.usefixtures("untraced_test")
@pytest.mark.parametrize("crashed", [1, 10])
@pytest.mark.parametrize("seed", range(4))
def test_stalled_node_survives_crashes_on_its_host(crashed: int, seed: int) -> None:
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
    simulation.advance_until(lambda: all(len(watcher.node.state.live) == 7 for watcher in watchers), 10, 0.05)
    assert all(stalling.node.node_id in watcher.node.state.live for watcher in watchers)
    simulation.advance(3)
    assert all(
        watcher.node.state.replica.nodes[stalling.node.node_id].incarnation < 2 for watcher in watchers
    )
    assert all(len(watcher.node.state.live) == 7 for watcher in watchers)


def test_node_survives_closed_port_on_its_own_host() -> None:
    simulation = Simulation(1)
    survivor, gone = start(simulation, 1, 2, [])
    simulation.seek(survivor, [gone.address])
    simulation.advance(2)
    simulation.crash(gone)
    simulation.advance(5)
    assert survivor.node.state.live.ids == [survivor.node.node_id]


@pytest.mark.long
@pytest.mark.usefixtures("untraced_test")
@pytest.mark.parametrize("is_host_lost", [False, True])
def test_nodes_count_as_lost_only_if_their_host_is_silent(is_host_lost: bool) -> None:
    """Lost nodes delay takeovers and views, which withheld ICMP errors must not cause."""
    simulation = Simulation(0)
    survivors = start(simulation, 200, 1, [])
    survivors += [start(simulation, host, 1, survivors[:1])[0] for host in (201, 202)]
    dying = start(simulation, 1, 15, survivors[:1])
    simulation.advance(4)
    for process in dying:
        simulation.crash(process, silent=is_host_lost)
    views = [watcher.node.state.live for watcher in survivors]
    assert [len(live) for live in views] == [18] * 3
    assert simulation.advance_until(lambda: all(len(live) == 3 for live in views), 30, 0.1)
    assert [len(live.lost) for live in views] == [len(dying) * is_host_lost] * 3
