"""Tombstone classification, ageing and expiry."""

from math import inf

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossipgroups.protocol.groups.replica import Replica
from gossipgroups.protocol.groups.tombstones import HEAP_SLACK, Tombstones, is_tombstone
from gossipgroups.protocol.registers import GroupRegister, Register
from gossipgroups.protocol.status import Status
from tests.support.nodes import a_node, a_record, registers, replica_of

TTL = 200.0


class Store:
    """A replica with its tombstones."""

    def __init__(self) -> None:
        self.replica = Replica()
        self.tombstones = Tombstones(self.replica, TTL)

    def learn(self, register: Register, now: float, age: float = 0.0) -> None:
        change = self.replica.merge(register)
        if change is not None:
            self.tombstones.changed(change.old, register, now, age)

    def forget(self, now: float) -> set[Register]:
        expired = self.tombstones.expired(now)
        for register in expired:
            assert self.replica.drop(register)
            self.tombstones.drop(register)
        return set(expired)

    def age(self, register: Register, now: float) -> int:
        self.tombstones.now = now
        return self.tombstones.age(register)


GROUP = GroupRegister("g", 1)
DEAD = a_node(1, 0, Status.DEAD)
GONE = GroupRegister("g", 2)
LEFT = a_record("g", "a", 1, capabilities=None)
MEMBER = a_record("g", "a", 1)


@pytest.mark.parametrize(
    ("register", "others", "expected"),
    [
        (a_node(1), [], False),
        (a_node(1, 0, Status.SUSPECT), [], False),
        (DEAD, [], True),
        (a_node(1, 0, Status.LEFT), [], True),
        (GROUP, [], False),
        (GONE, [], True),
        (MEMBER, [GROUP, a_node(1)], False),
        (MEMBER, [a_node(1)], True),
        (a_record("g", "a", 1, epoch=3), [GROUP, a_node(1)], True),
        (a_record("g", "a", 1, epoch=2), [GONE, a_node(1)], True),
        (MEMBER, [GROUP], True),
        (MEMBER, [GROUP, DEAD], True),
        (MEMBER, [GONE, a_node(1)], True),
        (LEFT, [GROUP, a_node(1)], True),
    ],
)
def test_tombstone_classification(register: Register, others: list[Register], expected: bool) -> None:
    assert is_tombstone(replica_of([register, *others]), register) == expected


@pytest.mark.parametrize("register", [DEAD, GONE, LEFT])
def test_tombstone_expires_exactly_at_ttl(register: Register) -> None:
    store = Store()
    store.learn(register, 1000.0)
    assert store.tombstones.deadline == 1000.0 + TTL
    assert store.forget(1000.0 + TTL - 0.1) == set()
    assert store.age(register, 1000.0 + TTL / 2) == TTL / 2
    assert store.forget(1000.0 + TTL) == {register}
    assert store.replica.digest == 0
    assert len(store.tombstones) == 0
    assert store.tombstones.deadline == inf


def test_received_age_counts_towards_ttl() -> None:
    store = Store()
    store.learn(DEAD, 7000.0, age=150)
    assert store.age(DEAD, 7000.0) == 150
    assert store.forget(7000.0 + TTL - 151) == set()
    assert store.forget(7000.0 + TTL - 150) == {DEAD}
    assert store.age(DEAD, 9000.0) == 0


@pytest.mark.parametrize("tombstone", [DEAD, GONE])
def test_membership_record_expires_with_its_node_or_group(tombstone: Register) -> None:
    store = Store()
    for register in (GROUP, a_node(1), a_node(3), MEMBER, GroupRegister("h", 1), a_record("h", "b", 3)):
        store.learn(register, 0.0)
    assert len(store.tombstones) == 0
    store.learn(tombstone, 10.0)
    assert store.age(MEMBER, 30.0) == 20
    assert store.age(a_record("h", "b", 3), 30.0) == 0
    assert store.forget(10.0 + TTL) == {tombstone, MEMBER}


@pytest.mark.parametrize(("first", "second"), [(GROUP, a_node(1)), (a_node(1), GROUP)])
def test_record_is_tombstone_until_node_and_group_are_known(first: Register, second: Register) -> None:
    store = Store()
    store.learn(MEMBER, 0.0)
    store.learn(first, 5.0)
    assert store.age(MEMBER, 9.0) == 9
    store.learn(second, 10.0)
    assert store.age(MEMBER, 19.0) == 0
    assert store.forget(1000.0) == set()


def test_revived_node_and_its_records_do_not_expire() -> None:
    store = Store()
    for register in (GROUP, a_node(1), MEMBER):
        store.learn(register, 0.0)
    store.learn(DEAD, 0.0)
    store.learn(a_node(1, 1), TTL / 2)
    assert len(store.tombstones) == 0
    assert store.age(a_node(1, 1), TTL) == 0
    assert store.forget(2 * TTL) == set()
    assert store.replica.records["g"] == {"a": MEMBER}


def test_status_change_from_dead_to_left_restarts_tombstone_ttl() -> None:
    store = Store()
    store.learn(DEAD, 0.0)
    left = a_node(1, 0, Status.LEFT)
    store.learn(left, TTL - 1)
    assert store.forget(TTL) == set()
    assert store.forget(2 * TTL - 1) == {left}


def test_only_expired_tombstones_with_unknown_keys_are_rejected() -> None:
    store = Store()
    assert store.tombstones.refuses(DEAD, TTL)
    assert not store.tombstones.refuses(DEAD, TTL - 1)
    assert not store.tombstones.refuses(a_node(1), TTL)
    # The record's node is unknown, so the record counts as an expired tombstone.
    assert store.tombstones.refuses(MEMBER, TTL)
    store.learn(a_node(1), 0.0)
    assert not store.tombstones.refuses(DEAD, TTL)
    assert store.tombstones.refuses(MEMBER, TTL)
    store.learn(GROUP, 0.0)
    assert not store.tombstones.refuses(MEMBER, TTL)


def test_flapping_node_does_not_grow_expiry_queue() -> None:
    store = Store()
    for turn in range(1000):
        store.learn(a_node(1, turn, Status.DEAD), turn / 100)
        store.learn(a_node(1, turn + 1), turn / 100)
    assert len(store.tombstones._queue) <= HEAP_SLACK + 2
    store.learn(a_node(1, 1000, Status.DEAD), 10.0)
    assert store.tombstones.deadline <= 10.0 + TTL
    assert store.forget(10.0 + TTL) == {a_node(1, 1000, Status.DEAD)}


def test_oldest_tombstone_expires_first_after_the_queue_is_compacted():
    store, older = Store(), a_node(2, 0, Status.DEAD)
    store.learn(DEAD, 100.0)
    store.learn(older, 100.0, age=50.0)
    for turn in range(2 * HEAP_SLACK):
        store.learn(a_node(3, turn, Status.DEAD), 101.0)
        store.learn(a_node(3, turn + 1), 101.0)
    assert store.tombstones.deadline == 50.0 + TTL
    assert store.forget(50.0 + TTL) == {older}


@given(st.lists(st.tuples(registers, st.floats(0, 50), st.sampled_from([0.0, 100.0, 300.0])), max_size=30))
def test_all_tombstones_are_tracked_and_eventually_expire(
    incoming: list[tuple[Register, float, float]],
) -> None:
    store = Store()
    now = 0.0
    for register, gap, age in incoming:
        now += gap
        if not store.tombstones.refuses(register, age):
            store.learn(register, now, age)
        tombstones = [entry for entry in store.replica.by_hash.values() if is_tombstone(store.replica, entry)]
        assert len(store.tombstones) == len(tombstones)
        assert (store.tombstones.deadline < inf) or not tombstones
        store.forget(now)
    now += TTL
    for _ in range(100):
        due = store.tombstones.deadline
        if due == inf:
            break
        now = max(now, due)
        store.forget(now)
    assert store.tombstones.deadline == inf
    assert not any(is_tombstone(store.replica, entry) for entry in store.replica.by_hash.values())
