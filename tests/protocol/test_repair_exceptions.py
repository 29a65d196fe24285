"""Each exception to the progress of repairs that `anti_entropy.py` names: what differs, and until when."""

import pytest

from gossipgroups.config import TARGET_DATAGRAM_BYTES
from gossipgroups.protocol.groups.limits import LIMITS, Limits
from gossipgroups.protocol.registers import GroupRegister
from gossipgroups.protocol.status import Status
from gossipgroups.testing.medium import HEADER_BYTES
from sims.engine import Simulation
from sims.measures.cluster import make_whole, start_nodes
from sims.repair import cases
from sims.repair.cases import SHORT_QUEUE, STEADY, Case
from sims.repair.run import run
from tests.support.nodes import Wire, a_node

pytestmark = pytest.mark.usefixtures("untraced")


def form(size):
    simulation = Simulation(1, line=STEADY)
    processes = start_nodes(simulation, size)
    make_whole(simulation)
    simulation.advance(3)
    return simulation, [process.node for process in processes]


def store(node, *registers):
    for register in registers:
        node._merge(register, node._clock.now, gossip=False)


def are_equal(nodes):
    return len({node.state.replica.digest for node in nodes}) == 1


def groups(count, prefix="group"):
    return [GroupRegister(f"{prefix}-{number}", 1) for number in range(count)]


def test_hearsay_differs_until_its_sender_gives_it_up_and_delays_nothing_else():
    simulation, (sender, receiver) = form(2)
    stopped = [a_node(number) for number in range(500, 505)]
    store(sender, *stopped, *groups(100))
    assert simulation.advance_until(lambda: len(receiver.state.replica.groups) == 100, 3)
    assert not are_equal([sender, receiver])

    def has_ended():
        assert len(receiver.state.live) == 2
        return are_equal([sender, receiver])

    assert simulation.advance_until(has_ended, 120)
    assert len(sender.state.live) == 2


def test_false_death_report_differs_until_it_is_refuted():
    simulation, nodes = form(3)
    reporter, witness, accused = nodes
    store(reporter, accused.state.own.become(Status.DEAD))

    def has_ended():
        assert accused.node_id in witness.state.live
        return are_equal(nodes)

    assert simulation.advance_until(has_ended, 10)
    assert accused.node_id in reporter.state.live
    assert accused.state.own.incarnation > 0


def test_full_replicas_with_the_same_limits_keep_the_same_keys():
    wire = Wire(2, limits=Limits(groups=50))
    assert wire.run_until(wire.agree, 10)
    for node, prefix in zip(wire.nodes, "ab", strict=True):
        store(node, *groups(50, prefix))
    assert wire.run_until(lambda: are_equal(wire.nodes), 10)
    assert {group[0] for group in wire.nodes[0].state.replica.groups} == {"a", "b"}


@pytest.mark.long
@pytest.mark.parametrize("has_been_cut_off", [False, True])
def test_replicas_with_different_limits_repair_at_a_bounded_rate(has_been_cut_off):
    """After a cut, the first seed greets its peer, and downloads in rounds because it has never joined."""
    wire = Wire(1, limits=Limits(groups=20))
    wire.limits = LIMITS
    (first,), second = list(wire.nodes), wire.add(seeds=wire.nodes)
    assert wire.run_until(wire.agree, 10)
    wire.run(10)
    if has_been_cut_off:
        wire.pause(second)
        assert wire.run_until(lambda: len(first.state.live) == 1, 120)
        wire.resume(second)
    store(second, *groups(500))
    wire.run(10)
    sent = len(wire.sent)
    wire.run(10)
    assert not are_equal(wire.nodes)
    config = wire.config
    full_repairs = (len(wire.sent) - sent) / config.repair_datagrams
    assert full_repairs < 10 * len(wire.nodes) * config.repair_rate


def test_equal_digests_allow_different_tombstones():
    simulation, (one, other) = form(2)
    store(one, GroupRegister("deleted", 2))
    simulation.advance(5)
    assert are_equal([one, other])
    assert "deleted" not in other.state.replica.groups


@pytest.mark.parametrize(("has_dropped", "epoch"), [(False, 2), (True, 1)])
def test_removed_register_returns_only_if_its_tombstone_was_dropped(has_dropped, epoch):
    simulation, nodes = form(2)
    remover, absent = nodes
    store(remover, tombstone := GroupRegister("deleted", 2))
    if has_dropped:
        remover._updater.forget(tombstone)
    store(absent, GroupRegister("deleted", 1))
    assert simulation.advance_until(lambda: are_equal(nodes), 5)
    assert [node.state.replica.groups["deleted"].epoch for node in nodes] == [epoch, epoch]


FULL_PACKET = TARGET_DATAGRAM_BYTES + HEADER_BYTES


@pytest.mark.long
@pytest.mark.parametrize("is_start", [False, True])
@pytest.mark.parametrize(
    ("line", "is_repaired"),
    [(SHORT_QUEUE.but(queue=2 * FULL_PACKET), True), (STEADY.but(mtu=900), False)],
    ids=["queue of two datagrams", "no large datagrams"],
)
def test_path_must_deliver_two_full_datagrams(line, is_repaired, is_start, monkeypatch):
    monkeypatch.setitem(cases.LINES, "narrow", line)
    case = Case(
        60, 60, ("join",), capability_bytes=500, has_own_groups=True, is_start=is_start, line="narrow"
    )
    assert run(case).is_repaired is is_repaired


LARGE_START = Case(
    1778, 1778, capability_bytes=208, id_bytes=255, has_own_groups=True, is_start=True, line="short queue"
)


@pytest.mark.long
def test_large_start_behind_a_short_queue_completes():
    assert run(LARGE_START).is_repaired
