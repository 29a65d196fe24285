"""An observer fetches a node's full state without modifying it."""

import random

import pytest

from gossipgroups.cli.query.show import node_table
from gossipgroups.errors import BadPacket
from gossipgroups.formatting.rows import node_rows
from gossipgroups.protocol.grace import encode_grace
from gossipgroups.protocol.groups.rules import Create, Delete, Join
from gossipgroups.protocol.ids import Address, NodeId
from gossipgroups.protocol.keys import Key, KeyRing
from gossipgroups.protocol.node import Node
from gossipgroups.protocol.packing import pack
from gossipgroups.protocol.receiving import receiver
from gossipgroups.protocol.registers import GroupRegister, NodeRegister
from gossipgroups.protocol.remote_reader import Observer
from gossipgroups.protocol.snapshot import Snapshot
from gossipgroups.protocol.status import Status
from gossipgroups.protocol.wire.messages import MAX_GONE, AskGone, BusyReport, Cookie, Ping, Repair, Rumours
from gossipgroups.protocol.wire.seal import TaggedSeal, quoted_key_id
from tests.protocol.observing import OBSERVER, SEED, a_seal, a_seed, observe
from tests.support.nodes import CLUSTER, opened, sealed


def add_dead_nodes(node: Node, count: int, letters: int = 0) -> None:
    """Add dead nodes to a node's state, the most recent having died one second ago."""
    for number in range(count):
        name, node_id = f"gone-{number}" + "x" * letters, NodeId((1 + number).to_bytes(8, "big"))
        register = NodeRegister(node_id, 0, Status.DEAD, Address("192.0.2.3", 1 + number), name)
        node.state.merge(register, 100.0, count - number)


@pytest.mark.long
@pytest.mark.parametrize("groups", [0, 1, 50, 3000])
@pytest.mark.parametrize("loss", [0.0, 0.2])
def test_observer_fetches_full_state_without_side_effects(groups: int, loss: float) -> None:
    node = a_seed(groups)
    node.submit(Join("workers", "m", b"\x07", create=True), 100.0)
    if groups:
        node.submit(Delete("group-0"), 100.0)
    stored = dict(node.state.replica.by_hash)
    node.events()
    observer = Observer(a_seal(), random.Random(4))
    observe(node, observer, loss)
    seen = Snapshot().next(observer.state, 0)
    assert seen.groups() == {"workers"} | {f"group-{number}" for number in range(1, groups)}
    assert seen.members("workers") == {"m": 7}
    assert [info.name for info in seen.nodes()] == ["seed"]
    assert node.state.replica.by_hash == stored
    assert not [event for event in node.events() if "Node" in type(event).__name__]
    assert observer.node is not None
    assert observer.node.address == SEED


@pytest.mark.parametrize("count", [0, 1, 30, MAX_GONE, 3 * MAX_GONE])
@pytest.mark.parametrize("loss", [0.0, 0.2])
def test_observer_learns_dead_nodes_and_their_ages(count: int, loss: float) -> None:
    node = a_seed(3)
    add_dead_nodes(node, count)
    observe(node, observer := Observer(a_seal(), random.Random(4), with_gone=True), loss)
    assert observer.gone == count
    seen = {info.name for info in Snapshot().next(observer.state, 0).nodes()}
    assert seen == {"seed"} | {f"gone-{number}" for number in range(count)[-MAX_GONE:]}
    if count:
        changed_at = observer.state.status_changed_at[NodeId(count.to_bytes(8, "big"))]
        assert changed_at == pytest.approx(99.0, abs=1.0), "ages are in whole seconds"


@pytest.mark.parametrize("loss", [0.0, 0.2])
def test_long_dead_node_names_do_not_displace_live_state(loss: float) -> None:
    node = a_seed(50)
    add_dead_nodes(node, 2 * MAX_GONE, letters=200)
    observe(node, observer := Observer(a_seal(), random.Random(4), with_gone=True), loss)
    seen = Snapshot().next(observer.state, 0)
    assert len(seen.groups()) == 50
    assert [info.name for info in seen.nodes() if info.status.live] == ["seed"]
    assert observer.gone == 2 * MAX_GONE
    assert MAX_GONE / 4 < len(seen.nodes()) <= MAX_GONE


def test_observation_ends_without_a_count_of_dead_nodes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.delitem(receiver._HANDLERS, AskGone)
    node = a_seed(3)
    add_dead_nodes(node, 1)
    observe(node, observer := Observer(a_seal(), random.Random(4), with_gone=True))
    assert observer.gone is None
    assert len(observer.state.replica.groups) == 3


def test_observer_learns_its_external_address() -> None:
    observe(a_seed(0), observer := Observer(a_seal(), random.Random(4)))
    assert observer.seen_at == OBSERVER


def test_observer_needs_cluster_keys() -> None:
    ring = KeyRing([Key.generate(random.Random(5).randbytes)])
    node = a_seed(3, ring)
    observe(node, observer := Observer(a_seal(ring), random.Random(4)))
    assert len(observer.state.replica.groups) == 3
    keyless = Observer(a_seal(), random.Random(6))
    keyless.ask((SEED,))
    for datagram, _ in keyless.datagrams():
        assert node.receive(datagram, OBSERVER, 101.0) is not None


def test_datagram_for_another_observer_is_rejected() -> None:
    node = a_seed(0)
    one, other = Observer(a_seal(), random.Random(4)), Observer(a_seal(), random.Random(5))
    one.ask((SEED,))
    for datagram, _ in one.datagrams():
        node.receive(datagram, OBSERVER, 101.0)
    ((cookie, _),) = node.datagrams(101.0)
    with pytest.raises(BadPacket):
        other.receive(cookie, 101.0)


def test_observer_finishes_despite_permanent_digest_mismatch() -> None:
    node = a_seed(3)
    observer = Observer(a_seal(), random.Random(4))
    observe(node, observer)
    observer.is_complete = False
    stray = a_seed(1)
    stray.submit(Create("only here"), 100.0)
    observer.state.merge(stray.state.replica.groups["only here"], 101.0)
    observe(node, observer)
    assert observer.is_complete


def test_observer_learns_which_suspects_are_busy():
    node = a_seed(0)
    for number, grace in enumerate((60, 0), 1):
        node_id = NodeId(bytes([number] * 5) + encode_grace(grace) + b"\x01\x01")
        node._merge(NodeRegister(node_id, 0, Status.SUSPECT, Address("192.0.2.3", number), f"{grace}"), 100.0)
        node._detector.busy.on_report(BusyReport(node_id, 0, 1), 100.0)
    observer = Observer(a_seal(), random.Random(4))
    observe(node, observer)
    rows = list(node_rows(Snapshot().next(observer.state, 0)))
    assert [(row["name"], row["status"], row["busy"]) for row in rows] == [
        ("0", "suspect", False),
        ("60", "suspect", True),
        ("seed", "alive", False),
    ]
    assert [cells[2] for cells in node_table(rows, "live")[1]] == ["suspect", "busy", "alive"]


def observer_of_node_1():
    """Return an observer that node 1 has answered, and the observer's id."""
    observer = Observer(TaggedSeal(CLUSTER), random.Random(4))
    observer.ask((SEED,))
    ((datagram, _),) = observer.datagrams()
    greeting = opened(datagram)
    (ping,) = (section for section in greeting.sections if isinstance(section, Ping))
    observer.receive(sealed(1, greeting.sender, Cookie(ping.number, bytes(8))), 0.0)
    return observer, greeting.sender


def test_observer_takes_registers_only_from_repairs_of_the_queried_node():
    observer, observer_id = observer_of_node_1()
    for sender, section in (
        (2, Repair([GroupRegister("from another node", 1).packed], [])),
        (1, Rumours([GroupRegister("gossiped", 1).packed])),
        (1, Repair([GroupRegister("repaired", 1).packed], [])),
    ):
        observer.receive(sealed(sender, observer_id, section), 0.0)
    assert list(observer.state.replica.groups) == ["repaired"]


def test_observer_skips_registers_of_a_later_version():
    observer, observer_id = observer_of_node_1()
    unknown_kind = pack((9, b"future"))
    observer.receive(sealed(1, observer_id, Repair([unknown_kind, GroupRegister("g", 1).packed], [])), 0.0)
    assert list(observer.state.replica.groups) == ["g"]


def test_observer_retries_under_its_other_keys():
    new, old = Key(bytes([1]) * 32), Key(bytes([2]) * 32)
    observer = Observer(a_seal(KeyRing([new, old])), random.Random(4))
    for expected in ([new.id], [new.id, old.id]):
        observer.ask((SEED,))
        assert sorted(quoted_key_id(datagram) for datagram, _ in observer.datagrams()) == sorted(expected)


def exchange(node, observers, now):
    """Run one round trip of all observers at once."""
    for address, observer in observers.items():
        for datagram, _ in observer.datagrams():
            node.receive(datagram, address, now)
    node.tick(now)
    for datagram, address in node.datagrams(now):
        observers[address].receive(datagram, now)


def a_much_queried_seed(ring, monkeypatch):
    """Return a seed that renews its cookies for each new sender."""
    monkeypatch.setattr("gossipgroups.protocol.receiving.filter.MAX_UNKNOWN_SENDERS", 8)
    node = a_seed(3, ring)
    for number in range(9):
        observe(node, Observer(a_seal(ring), random.Random(f"earlier {number}")))
    return node


@pytest.mark.parametrize("count", [2, 6])
def test_overlapping_queries_succeed_although_each_renews_the_cookies(count, monkeypatch):
    ring = KeyRing([Key(b"k" * 32)])
    node = a_much_queried_seed(ring, monkeypatch)
    observers = {
        Address("192.0.2.9", 1 + n): Observer(a_seal(ring), random.Random(n + 9)) for n in range(count)
    }
    for observer in observers.values():
        observer.ask((SEED,))
    # Without any retry. In each round trip, at least one of them is accepted.
    for round_trip in range(count + 4):
        exchange(node, observers, 101.0 + 0.08 * round_trip)
    assert [observer.is_complete for observer in observers.values()] == [True] * count


def test_refusals_of_several_requests_and_their_replays_cause_one_new_request(monkeypatch):
    ring = KeyRing([Key(b"k" * 32)])
    node = a_much_queried_seed(ring, monkeypatch)
    observer = Observer(a_seal(ring), random.Random(9))
    observer.ask((SEED,))
    exchange(node, {OBSERVER: observer}, 101.0)
    requests = observer.datagrams()
    observer.ask((SEED,))
    requests += observer.datagrams()
    observe(node, Observer(a_seal(ring), random.Random(10)))
    refusals = []
    for datagram, _ in requests:
        assert node.receive(datagram, OBSERVER, 101.1) is not None
        refusals += node.datagrams(101.1)
    new_requests = []
    for datagram, _ in 2 * refusals:
        observer.receive(datagram, 101.2)
        new_requests += observer.datagrams()
    assert (len(refusals), len(new_requests)) == (2, 1)
