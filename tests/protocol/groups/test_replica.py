"""The replica's CRDT merge, its digest and its derived views."""

import random
from functools import reduce
from operator import xor

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossipgroups.protocol.groups.replica import Change, Replica
from gossipgroups.protocol.groups.view import Views, is_present, view_of
from gossipgroups.protocol.ids import NodeId
from gossipgroups.protocol.registers import GroupRegister, MembershipRegister, NodeRegister, Register
from gossipgroups.protocol.status import Status
from tests.support.nodes import a_node, a_record, an_id, registers, replica_of

lists = st.lists(registers, max_size=25)
shuffles = st.randoms(use_true_random=False)
GROUPS = ("g", "h")


def _stored(replica: Replica) -> set[Register]:
    maps: list[Register] = [*replica.nodes.values(), *replica.groups.values()]
    for members in replica.records.values():
        maps += members.values()
    assert len(maps) == len(set(maps))
    return set(maps)


def _union(one: Replica, other: Replica) -> Replica:
    return replica_of([*one.by_hash.values(), *other.by_hash.values()])


@pytest.mark.long
@given(lists, shuffles)
def test_merge_ignores_order_and_duplicates(incoming: list[Register], rng: random.Random) -> None:
    once = replica_of(incoming)
    again = incoming + rng.choices(incoming, k=5) if incoming else []
    rng.shuffle(again)
    other = replica_of(again)
    assert _stored(once) == _stored(other)
    assert once.digest == other.digest
    assert once.tree.buckets == other.tree.buckets
    assert all(view_of(once, group) == view_of(other, group) for group in GROUPS)


@pytest.mark.long
@given(lists, lists, lists)
def test_merging_replicas_is_commutative_associative_and_idempotent(
    a: list[Register], b: list[Register], c: list[Register]
) -> None:
    one, two, three = replica_of(a), replica_of(b), replica_of(c)
    assert _stored(_union(one, two)) == _stored(_union(two, one))
    assert _stored(_union(_union(one, two), three)) == _stored(_union(one, _union(two, three)))
    assert _stored(_union(one, one)) == _stored(one)
    if _stored(one) != _stored(two):
        assert one.digest != two.digest


@given(lists)
def test_merge_is_monotonic_and_returns_replaced_register(incoming: list[Register]) -> None:
    replica = Replica()
    for register in incoming:
        before = replica.find(register)
        change = replica.merge(register)
        if change is None:
            assert before is not None
            assert before.rank >= register.rank
            assert replica.find(register) is before
        else:
            assert change == Change(before, register)
            assert before is None or before.rank < register.rank
            assert replica.find(register) is register
        assert replica.merge(register) is None


steps = st.lists(st.tuples(st.booleans(), registers), max_size=40)


@pytest.mark.long
@given(steps)
def test_indexes_match_stored_registers(operations: list[tuple[bool, Register]]) -> None:
    replica = Replica()
    for drop, register in operations:
        if drop:
            stored = replica.find(register) == register
            assert (replica.drop(register) == Change(register, None)) == stored
            assert (replica.find(register) is None) or not stored
        else:
            replica.merge(register)
        current = _stored(replica)
        assert set(replica.by_hash.values()) == current
        assert replica.digest == reduce(xor, (entry.hash for entry in current), 0)
        assert all(
            bucket == reduce(xor, (entry.hash for entry in current if entry.hash >> 58 == index), 0)
            for index, bucket in enumerate(replica.tree.buckets)
        )
        by_node: dict[NodeId, set[tuple[str, str]]] = {}
        for entry in current:
            if isinstance(entry, MembershipRegister):
                by_node.setdefault(entry.node_id, set()).add((entry.group, entry.member))
        assert {node_id: set(stored) for node_id, stored in replica.members_by_node.items()} == by_node
        assert all(replica.records.values())


@pytest.mark.long
@given(steps)
def test_incremental_views_match_recomputed_views(operations: list[tuple[bool, Register]]) -> None:
    replica = Replica()
    views = Views(replica)
    for drop, register in operations:
        before = {group: dict(views[group]) for group in GROUPS}
        change = replica.drop(register) if drop else replica.merge(register)
        if change is not None:
            views.apply(change)
        for group in GROUPS:
            view = view_of(replica, group)
            assert views[group] == view
            assert views.digests.get(group, 0) == reduce(xor, (entry.hash for entry in view.values()), 0)
            assert (group in views.touched) == (before[group] != view)
        views.touched.clear()


GROUP = GroupRegister("g", 1)
MEMBER = a_record("g", "a", 1)


@pytest.mark.parametrize(
    ("stored", "present"),
    [
        ([GROUP, MEMBER, a_node(1)], True),
        ([GROUP, MEMBER, a_node(1, 0, Status.SUSPECT)], True),
        ([GROUP, MEMBER, a_node(1, 0, Status.DEAD)], False),
        ([GROUP, MEMBER, a_node(1, 0, Status.LEFT)], False),
        ([GROUP, MEMBER], False),
        ([MEMBER, a_node(1)], False),
        ([GroupRegister("g", 2), MEMBER, a_node(1)], False),
        ([GroupRegister("g", 3), MEMBER, a_node(1)], False),
        ([GroupRegister("g", 2), a_record("g", "a", 1, epoch=2), a_node(1)], False),
        ([GROUP, a_record("g", "a", 1, capabilities=None), a_node(1)], False),
        ([GROUP, a_record("g", "a", 2), a_node(1)], False),
    ],
)
def test_view_requires_live_node_and_current_epoch(stored: list[Register], present: bool) -> None:
    replica = replica_of(stored)
    assert ("a" in view_of(replica, "g")) == present
    record = replica.records["g"]["a"]
    assert is_present(replica, record) == present


def test_member_disappears_and_returns_with_its_node() -> None:
    replica = Replica()
    views = Views(replica)

    def learn(register: Register) -> None:
        change = replica.merge(register)
        assert change is not None
        views.apply(change)

    for register in (GROUP, MEMBER, a_node(1)):
        learn(register)
    assert views["g"] == {"a": MEMBER}
    learn(a_node(1, 0, Status.DEAD))
    assert views["g"] == {}
    assert replica.records["g"]["a"] is MEMBER
    learn(a_node(1, 1, Status.ALIVE))
    assert views["g"]["a"] is MEMBER


def test_takeover_moves_member_to_new_node() -> None:
    replica = replica_of([GROUP, a_node(1), a_node(2), MEMBER, a_record("g", "a", 2, clock=2)])
    assert replica.members_by_node == {an_id(2): {("g", "a"): None}}
    assert view_of(replica, "g")["a"].node_id == an_id(2)


def test_find_looks_up_register_by_key() -> None:
    replica = replica_of([GROUP, MEMBER, a_node(1)])
    assert replica.find(a_node(1, 9)) == a_node(1)
    assert replica.find(GroupRegister("g", 9)) == GROUP
    assert replica.find(a_record("g", "a", 7)) == MEMBER
    assert replica.find(NodeRegister(an_id(2), 0, Status.ALIVE, a_node(2).address, "n2")) is None


def test_including_a_compared_or_unknown_register_keeps_the_digest():
    replica = replica_of([a_node(1)])
    for register in (a_node(1), a_node(2)):
        replica.include(register)
        assert replica.digest == a_node(1).hash
