"""An observer gets all that a node holds, and leaves nothing in it."""

from __future__ import annotations

import random

import pytest

from gossipgroups.config import Config
from gossipgroups.errors import BadPacket
from gossipgroups.protocol.groups.rules import Create, Delete, Join
from gossipgroups.protocol.ids import Address, NodeId
from gossipgroups.protocol.keys import Key, KeyRing
from gossipgroups.protocol.node import Node
from gossipgroups.protocol.observer import Observer
from gossipgroups.protocol.receiving import receiver
from gossipgroups.protocol.registers import NodeRegister
from gossipgroups.protocol.snapshot import Snapshot
from gossipgroups.protocol.status import Status
from gossipgroups.protocol.wire.messages import MAX_GONE, AskGone
from gossipgroups.protocol.wire.seal import Seal, make_seal

HERE, SEED = Address("192.0.2.1", 1), Address("192.0.2.2", 7946)


def a_seal(ring: KeyRing | None = None) -> Seal:
    return make_seal("blue", ring, random.Random(1).randbytes)


def a_seed(groups: int, ring: KeyRing | None = None) -> Node:
    node = Node(
        name="seed", address=SEED, seal=a_seal(ring), config=Config.lan(), random=random.Random(2), now=100.0
    )
    for number in range(groups):
        node.submit(Create(f"group-{number}"), 100.0)
    return node


def lose(node: Node, count: int, letters: int = 0) -> None:
    """Let the node hear of others that have died, the last one a second ago."""
    for number in range(count):
        name, node_id = f"gone-{number}" + "x" * letters, NodeId((1 + number).to_bytes(8, "big"))
        register = NodeRegister(node_id, 0, Status.DEAD, Address("192.0.2.3", 1 + number), name)
        node.state.merge(register, 100.0, count - number)


def look(node: Node, observer: Observer, loss: float = 0.0) -> int:
    """Carry datagrams until the observer has all. Returns how many the node has sent."""
    chance = random.Random(3)
    now, sent = 100.0, 0
    while not observer.is_complete:
        now += 0.25
        assert now < 200.0, "it is never complete"
        observer.ask((SEED,))
        while (asked := observer.datagrams()) and not observer.is_complete:
            now += 0.001
            for datagram, address in asked:
                assert address == SEED
                if chance.random() >= loss:
                    assert node.receive(datagram, HERE, now) is None
            node.tick(now)
            for datagram, address in node.datagrams(now):
                sent += 1
                assert address == HERE
                if chance.random() >= loss:
                    observer.receive(datagram, now)
    return sent


@pytest.mark.parametrize("groups", [0, 1, 50, 3000])
@pytest.mark.parametrize("loss", [0.0, 0.2])
def test_it_gets_all_and_leaves_nothing(groups: int, loss: float) -> None:
    node = a_seed(groups)
    node.submit(Join("workers", "m", b"\x07", create=True), 100.0)
    if groups:
        node.submit(Delete("group-0"), 100.0)
    held = dict(node.state.replica.by_hash)
    node.events()
    observer = Observer(a_seal(), random.Random(4))
    look(node, observer, loss)
    seen = Snapshot().next(observer.state, 0)
    assert seen.groups() == {"workers"} | {f"group-{number}" for number in range(1, groups)}
    assert seen.members("workers") == {"m": 7}
    assert [each.name for each in seen.nodes()] == ["seed"]
    assert node.state.replica.by_hash == held
    assert not [each for each in node.events() if "Node" in type(each).__name__]
    assert observer.node is not None
    assert observer.node.address == SEED


@pytest.mark.parametrize("count", [0, 1, 30, MAX_GONE, 3 * MAX_GONE])
@pytest.mark.parametrize("loss", [0.0, 0.2])
def test_it_learns_who_is_gone_and_since_when(count: int, loss: float) -> None:
    node = a_seed(3)
    lose(node, count)
    look(node, observer := Observer(a_seal(), random.Random(4), with_gone=True), loss)
    assert observer.gone == count
    seen = {each.name for each in Snapshot().next(observer.state, 0).nodes()}
    assert seen == {"seed"} | {f"gone-{number}" for number in range(count)[-MAX_GONE:]}
    if count:
        changed_at = observer.state.sightings.changed_at[NodeId(count.to_bytes(8, "big"))]
        assert changed_at == pytest.approx(99.0, abs=1.0), "ages are in whole seconds"


@pytest.mark.parametrize("loss", [0.0, 0.2])
def test_long_names_of_those_who_are_gone_push_nobody_else_out(loss: float) -> None:
    node = a_seed(50)
    lose(node, 2 * MAX_GONE, letters=200)
    look(node, observer := Observer(a_seal(), random.Random(4), with_gone=True), loss)
    seen = Snapshot().next(observer.state, 0)
    assert len(seen.groups()) == 50
    assert [each.name for each in seen.nodes() if each.status.live] == ["seed"]
    assert observer.gone == 2 * MAX_GONE
    assert MAX_GONE / 4 < len(seen.nodes()) <= MAX_GONE


def test_a_node_of_an_older_release_does_not_say_who_is_gone(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delitem(receiver._HANDLERS, AskGone)
    node = a_seed(3)
    lose(node, 1)
    look(node, observer := Observer(a_seal(), random.Random(4), with_gone=True))
    assert observer.gone is None
    assert len(observer.state.replica.groups) == 3


def test_it_learns_where_the_node_sees_it() -> None:
    look(a_seed(0), observer := Observer(a_seal(), random.Random(4)))
    assert observer.seen_at == HERE


def test_it_needs_the_keys_of_the_cluster() -> None:
    ring = KeyRing([Key.generate(random.Random(5).randbytes)])
    node = a_seed(3, ring)
    look(node, observer := Observer(a_seal(ring), random.Random(4)))
    assert len(observer.state.replica.groups) == 3
    stranger = Observer(a_seal(), random.Random(6))
    stranger.ask((SEED,))
    for datagram, _ in stranger.datagrams():
        assert node.receive(datagram, HERE, 101.0) is not None


def test_what_is_for_another_is_refused() -> None:
    node = a_seed(0)
    one, other = Observer(a_seal(), random.Random(4)), Observer(a_seal(), random.Random(5))
    one.ask((SEED,))
    for datagram, _ in one.datagrams():
        node.receive(datagram, HERE, 101.0)
    ((cookie, _),) = node.datagrams(101.0)
    with pytest.raises(BadPacket):
        other.receive(cookie, 101.0)


def test_a_state_that_always_differs_is_complete_in_the_end() -> None:
    node = a_seed(3)
    observer = Observer(a_seal(), random.Random(4))
    look(node, observer)
    observer.is_complete = False
    stray = a_seed(1)
    stray.submit(Create("only here"), 100.0)
    observer.state.merge(stray.state.replica.groups["only here"], 101.0)
    look(node, observer)
    assert observer.is_complete
