"""State size limits: which registers are kept, whether replicas agree, and the cost of eviction.

Replicas are compared with a naive model of the documented eviction rule.
"""

import logging
import random
from collections.abc import Iterable
from hashlib import blake2b
from itertools import count

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossipgroups.config import Config
from gossipgroups.errors import LimitExceeded
from gossipgroups.events import Event, GroupCreated, GroupDeleted, NodeFailed, NodeJoined, NodeLeft
from gossipgroups.protocol.convergence.operations import Applied, Done, Refused
from gossipgroups.protocol.groups import limits as limits_module
from gossipgroups.protocol.groups import replica as replica_module
from gossipgroups.protocol.groups.limits import _REBUILD_FACTOR, Limits, eviction_priority
from gossipgroups.protocol.groups.memberships import Memberships
from gossipgroups.protocol.groups.replica import ReachedLimit, Replica
from gossipgroups.protocol.groups.rules import Command, Create, Delete, Join, Leave, Rules, Settle, Update
from gossipgroups.protocol.groups.tombstones import MIN_EVICTION_AGE, is_tombstone
from gossipgroups.protocol.groups.view import Views, view_of
from gossipgroups.protocol.ids import CLAIM_GROUPS, NodeId
from gossipgroups.protocol.registers import GroupRegister, MembershipRegister, NodeRegister, Register
from gossipgroups.protocol.state import State
from gossipgroups.protocol.status import Status
from gossipgroups.protocol.wire.header import Header
from gossipgroups.protocol.wire.messages import WHOLE, AckRequest, Acks, Rumours, Section
from gossipgroups.runtime.logs.node_log import LimitLog
from tests.protocol.groups.floods import flood
from tests.support.nodes import (
    NOTHING,
    Wire,
    a_node,
    a_record,
    an_address,
    an_id,
    compared,
    meet,
    opened,
    sealed,
    sealed_as,
)

GROUPS = [f"g{index}" for index in range(5)]
counts = st.integers(0, 2)
tiny = st.builds(Limits, *[st.integers(1, 4)] * 3, st.integers(1, 7))
registers: st.SearchStrategy[Register] = st.one_of(
    st.builds(a_node, st.integers(0, 6), counts, st.sampled_from(Status)),
    st.builds(GroupRegister, st.sampled_from(GROUPS), counts),
    st.builds(
        a_record,
        st.sampled_from(GROUPS[:3]),
        st.sampled_from("abcdef"),
        st.integers(0, 6),
        clock=counts,
        epoch=counts,
        capabilities=st.sampled_from([None, NOTHING]),
    ),
)
many = st.lists(registers, max_size=60)


def kept(incoming: Iterable[Register], limits: Limits) -> set[Register]:
    """Return the registers that the documented eviction rule keeps."""
    best: dict[object, Register] = {}
    for register in incoming:
        current = best.get(register.key)
        if current is None or register.rank > current.rank:
            best[register.key] = register
    chosen: list[Register] = []
    for register in sorted(best.values(), key=eviction_priority):
        same_kind = [other for other in chosen if other.KIND == register.KIND]
        if isinstance(register, MembershipRegister):
            same_group = [other for other in same_kind if other.key[1] == register.group]
            fits = len(same_group) < limits.members and len(same_kind) < limits.presences
        else:
            fits = len(same_kind) < (limits.nodes if isinstance(register, NodeRegister) else limits.groups)
        if fits:
            chosen.append(register)
    return set(chosen)


def stored(replica: Replica) -> set[Register]:
    return set(replica.by_hash.values())


def a_replica(limits: Limits, incoming: Iterable[Register]) -> Replica:
    replica = Replica(limits)
    for register in incoming:
        replica.merge(register)
    return replica


def exchange(one: Replica, other: Replica) -> None:
    """Merge two replicas into each other, as anti-entropy repair does."""
    theirs = list(other.by_hash.values())
    for register in list(one.by_hash.values()):
        other.merge(register)
    for register in theirs:
        one.merge(register)


def check_maps(replica: Replica) -> None:
    """Assert that the maps, the digest and both indexes describe the same registers."""
    maps: list[Register] = [*replica.nodes.values(), *replica.groups.values()]
    records = [register for members in replica.records.values() for register in members.values()]
    assert len(maps + records) == len(replica.by_hash) + replica.aside
    assert stored(replica) <= {*maps, *records}
    assert set(replica._group_heaps) <= set(replica.records)
    digest = 0
    for register in replica.by_hash.values():
        digest ^= register.hash
    assert replica.digest == digest
    assert {key for keys in replica.members_by_node.values() for key in keys} == {
        (register.group, register.member) for register in records
    }


# The eviction rule.


@given(many, tiny, st.randoms(use_true_random=False))
def test_retained_registers_are_independent_of_merge_order(
    incoming: list[Register], limits: Limits, rng: random.Random
) -> None:
    again = incoming + rng.choices(incoming, k=9) if incoming else []
    rng.shuffle(again)
    one, other = a_replica(limits, incoming), a_replica(limits, again)
    assert stored(one) == stored(other) == kept(incoming, limits)
    assert one.digest == other.digest
    assert one.tree.buckets == other.tree.buckets
    check_maps(one)


@pytest.mark.long
@given(many, many, many, tiny)
def test_merging_within_limits_is_commutative_associative_and_idempotent(
    a: list[Register], b: list[Register], c: list[Register], limits: Limits
) -> None:
    def union(one: Replica, other: Replica) -> Replica:
        return a_replica(limits, [*one.by_hash.values(), *other.by_hash.values()])

    one, two, three = (a_replica(limits, batch) for batch in (a, b, c))
    assert stored(union(one, two)) == stored(union(two, one)) == kept(a + b, limits)
    assert stored(union(union(one, two), three)) == stored(union(one, union(two, three)))
    assert stored(union(one, one)) == stored(one)


@pytest.mark.long
@given(
    st.lists(
        st.one_of(
            st.tuples(st.just("merge"), st.integers(0, 2), registers),
            st.tuples(st.just("drop"), st.integers(0, 2), st.integers(0, 20)),
            st.tuples(st.just("exchange"), st.integers(0, 2), st.integers(0, 2)),
        ),
        max_size=60,
    ),
    tiny,
)
def test_replicas_converge_after_repeated_exchanges(
    steps: list[tuple[str, int, object]], limits: Limits
) -> None:
    sides = [Replica(limits, an_id(number)) for number in range(3)]
    for number, side in enumerate(sides):
        side.merge(a_node(number))
    for step, at, operand in steps:
        side = sides[at]
        if isinstance(operand, int) and step == "exchange":
            exchange(side, sides[operand])
        elif isinstance(operand, int):
            # Expire an arbitrary register on one replica only.
            dropped = [register for register in stored(side) if register.key[1] != an_id(at)]
            if dropped:
                side.drop(sorted(dropped, key=eviction_priority)[operand % len(dropped)])
        else:
            assert isinstance(operand, NodeRegister | GroupRegister | MembershipRegister)
            side.merge(operand)
        check_maps(side)
    # An evicted local register is not gossiped, but is readmitted when capacity allows.
    union = [register for side in sides for register in side.by_hash.values()]
    for _ in range(4):
        for one, other in ((0, 1), (1, 2), (2, 0)):
            exchange(sides[one], sides[other])
    assert [stored(side) for side in sides] == [kept(union, limits)] * 3
    assert len({side.digest for side in sides}) == 1
    for number, side in enumerate(sides):
        own = side.nodes[an_id(number)]
        assert side.aside == (own not in stored(side))
        check_maps(side)


def test_eviction_priority_matches_specification() -> None:
    for register, key in (
        (a_node(1), b"\x92\x00\xc4\x08" + an_id(1)),
        (GroupRegister("g", 7), b"\x92\x01\xc4\x01g"),
        (a_record("g", "a", 1), b"\x93\x02\xc4\x01g\xc4\x01a"),
    ):
        assert eviction_priority(register) == int.from_bytes(blake2b(key, digest_size=16).digest(), "big")


def test_eviction_never_replaces_tombstone_with_older_state() -> None:
    limits = Limits(groups=2)
    names = sorted(
        (f"g{index}" for index in range(9)), key=lambda name: eviction_priority(GroupRegister(name, 1))
    )
    replica = a_replica(limits, [GroupRegister(names[0], 2), *(GroupRegister(name, 1) for name in names)])
    replica.merge(GroupRegister(names[0], 1))
    assert {group.epoch for group in replica.groups.values() if group.group == names[0]} == {2}
    assert set(replica.groups) == set(names[:2])


def test_key_churn_does_not_grow_eviction_heap() -> None:
    replica = Replica(Limits(groups=4))
    for number in range(5):
        replica.merge(GroupRegister(f"g{number}", 1))
    for register in list(replica.groups.values())[:2]:
        replica.drop(register)
    for number in range(100):
        transient = GroupRegister(f"x{number}", 1)
        replica.merge(transient)
        replica.drop(transient)
        assert len(replica._heaps[1]._heap or ()) <= _REBUILD_FACTOR * 4


def test_merge_at_limit_needs_no_full_scan(monkeypatch: pytest.MonkeyPatch) -> None:
    count = 0

    def counted(register: Register) -> int:
        nonlocal count
        count += 1
        return eviction_priority(register)

    monkeypatch.setattr(limits_module, "eviction_priority", counted)
    monkeypatch.setattr(replica_module, "eviction_priority", counted)
    limits = Limits(300, 300, 100, 300)
    replica = Replica(limits)
    incoming: list[Register] = [a_record(f"g{index % 4}", f"m{index}", 1) for index in range(299)]
    incoming += [a_node(index) for index in range(300)] + [
        GroupRegister(f"g{index}", 1) for index in range(300)
    ]
    for register in incoming:
        replica.merge(register)
    assert count <= 4 * limits.members + 12  # at most one scan of each of the four groups
    count = 0
    flood: list[Register] = [a_record(f"g{index % 9}", f"m{index}", 1) for index in range(1000, 3000)]
    flood += [a_node(index) for index in range(1000, 3000)]
    flood += [GroupRegister(f"g{index}", 1) for index in range(1000, 3000)]
    # Worst case: every register evicts another.
    flood.sort(key=eviction_priority, reverse=True)
    for register in flood:
        replica.merge(register)
    assert count <= 4 * len(flood)
    assert replica.over_limit.total() > len(flood) / 2


# Derived state.


@given(st.lists(st.tuples(registers, st.integers(0, 3)), max_size=60), tiny)
def test_derived_state_matches_stored_registers(steps: list[tuple[Register, int]], limits: Limits) -> None:
    state = State(an_id(0), 20.0, limits)
    state.merge(a_node(0), 0.0)
    joined: set[bytes] = set()
    now, has_left = 0.0, False
    for register, wait in steps:
        now += wait
        state.merge(register, now)
        has_left |= not state.own.status.live  # which ends the events
        for expired in state.tombstones.expired(now):
            if expired.key != state.own.key:
                state.forget(expired)
        replica = state.replica
        everything = [*stored(replica), *([state.own] if replica.aside else [])]
        nodes = replica.nodes.values()
        assert state.live.ids == sorted(node.node_id for node in nodes if node.status.live)
        assert state.live.suspects == {node.node_id for node in nodes if node.status is Status.SUSPECT}
        digest = 0
        for group in replica.groups.values():
            digest ^= group.hash if group.epoch % 2 else 0
        assert state.epochs_digest == digest
        assert all(state.views[group] == view_of(replica, group) for group in GROUPS)
        tombstones = {
            entry for entry in everything if is_tombstone(replica, entry) and entry.key != state.own.key
        }
        assert len(state.tombstones) - (state.own.hash in state.tombstones._since) == len(tombstones)
        for event in () if has_left else state.events:
            match event:
                case NodeJoined(node_id):
                    assert node_id not in joined
                    joined.add(node_id)
                case NodeFailed(node_id) | NodeLeft(node_id):
                    joined.remove(node_id)
        state.events.clear()
    assert has_left or joined - {an_id(0)} == set(state.live.ids) - {an_id(0)}


# Application commands.


def make_rules(limits: Limits, incoming: Iterable[Register]) -> Rules:
    replica = Replica(limits, an_id(0))
    views = Views(replica)
    for register in [a_node(0), *incoming]:
        change = replica.merge(register)
        if change is not None:
            views.apply(change)

    def exceeded_limit(register: Register) -> ReachedLimit | None:
        return None if replica.find(register) else replica.exceeded_limit(register)

    return Rules(an_id(0), replica, views, Memberships(an_id(0)), exceeded_limit)


FULL = Limits(nodes=9, groups=2, members=2, presences=3)
IN_FULL: list[Register] = [
    *(GroupRegister("g", 1), GroupRegister("h", 1)),
    *(a_record("g", "a", 0), a_record("g", "b", 0, capabilities=None), a_record("h", "a", 0)),
]


@pytest.mark.parametrize(
    ("command", "parts"),
    [
        (Create("i"), ["the cluster has 3 groups", "limit is 2", "delete"]),
        (Join("i", "a", NOTHING, create=True), ["the cluster has 3 groups"]),
        (Join("g", "c", NOTHING), ["group 'g' has 3 members", "limit is 2", "use another group"]),
        (Join("h", "c", NOTHING), ["the cluster has 4 members in all its groups", "limit is 3"]),
        (Join("g", "b", NOTHING), []),
        (Update("g", "a", b"\x01"), []),
        (Leave("g", "a"), []),
        (Create("g"), []),
    ],
)
def test_operation_over_limit_is_rejected_locally(command: Command, parts: list[str]) -> None:
    rules = make_rules(FULL, IN_FULL)
    if isinstance(command, Create) and command.group == "g":
        rules = make_rules(FULL, [GroupRegister("g", 2), GroupRegister("h", 1)])  # an existing key
    if not parts:
        assert len(rules.registers(command)) == 1
        return
    with pytest.raises(LimitExceeded) as error:
        rules.registers(command)
    for part in parts:
        assert part in str(error.value)
    assert error.value.size == error.value.limit + 1


# Clusters.


_numbers = count(10**6)


def sealed_by(sender: NodeId, to: NodeId, section: Section) -> bytes:
    return sealed_as(Header(sender, to, next(_numbers)), section)


def test_replicas_converge_after_group_flood() -> None:
    wire = Wire(3, limits=Limits(groups=100))
    wire.run_until(wire.agree, 10)
    for node in wire.nodes:
        wire.submit(node, Create(f"own-{node.state.own.name}"))
    incoming: list[Register] = [GroupRegister(f"flood-{index}", 1) for index in range(1000)]
    own = [GroupRegister(f"own-n{index}", 1) for index in range(3)]
    flood(wire.nodes[2], incoming, wire)
    assert set(wire.nodes[2]._rumours._transmits) <= {
        register.key for register in stored(wire.nodes[2].state.replica)
    }
    assert wire.run_until(wire.agree, 60)
    for node in wire.nodes:
        assert stored(node.state.replica) >= kept([*incoming, *own], wire.limits)
        assert len(node.state.replica.groups) == 100
    numbers = [wire.submit(node, Settle()) for node in wire.nodes]
    done = [Done(number, converged=True) for number in numbers]
    assert wire.run_until(
        lambda: all(outcome in wire.outcomes[node] for node, outcome in zip(wire.nodes, done, strict=True)),
        30,
    )
    for node in wire.nodes:
        refused = wire.submit(node, Create("one more"))
        assert isinstance(
            next(outcome for outcome in wire.outcomes[node] if outcome.number == refused), Refused
        )
        created = {event.group_id for event in wire.events[node] if isinstance(event, GroupCreated)}
        created -= {event.group_id for event in wire.events[node] if isinstance(event, GroupDeleted)}
        assert created == set(node.state.replica.groups)
        assert set(map(str, node._convergence._scopes)) <= {"0", "1", *node.state.replica.groups}
    # Rejected registers must not trigger endless repairs.
    before = [node._reconciler.started for node in wire.nodes]
    wire.run(30)
    assert [node._reconciler.started for node in wire.nodes] == before


def test_two_replicas_over_their_limits_converge_after_anti_entropy() -> None:
    wire = Wire(2, limits=Limits(groups=40, members=30, presences=50))
    assert wire.run_until(wire.agree, 10)
    wire.cut = lambda source, target: True
    for number, node in enumerate(wire.nodes):
        incoming: list[Register] = [GroupRegister(f"{number}-{index}", 1) for index in range(100)]
        incoming += [GroupRegister(f"both-{index}", 1 + 2 * number) for index in range(100)]
        incoming += [a_record(f"both-{index % 3}", f"m{index}-{number}", number) for index in range(100)]
        flood(node, incoming, wire)
    one, other = (node.state.replica for node in wire.nodes)
    assert one.digest != other.digest
    union = stored(one) | stored(other)
    wire.cut = lambda source, target: False
    assert wire.run_until(lambda: one.digest == other.digest, 30)
    assert compared(one) == compared(other)
    # Both have raised their incarnations meanwhile.
    assert {register.key for register in compared(one)} <= {
        register.key for register in kept(union, wire.limits)
    }
    before = [node._reconciler.started for node in wire.nodes]
    wire.run(20)
    assert [node._reconciler.started for node in wire.nodes] == before


def test_old_tombstones_are_evicted_instead_of_members() -> None:
    wire = Wire(1, limits=Limits(nodes=20, groups=10, members=10, presences=15))
    node = wire.nodes[0]
    joined = wire.submit(node, Join("mine", "a", NOTHING, create=True))
    assert Applied(joined) in wire.outcomes[node]
    flood(node, [GroupRegister(f"old-{index}", 2) for index in range(20)], wire)
    assert len(node.state.replica.groups) == 10
    early = wire.submit(node, Create("early"))
    assert isinstance(next(outcome for outcome in wire.outcomes[node] if outcome.number == early), Refused)
    wire.run(MIN_EVICTION_AGE + 1)
    for index in range(9):
        assert Applied(wire.submit(node, Create(f"new-{index}"))) in wire.outcomes[node]
    assert set(node.state.replica.groups) == {"mine", *(f"new-{index}" for index in range(9))}
    assert set(node.state.views["mine"]) == {"a"}
    late = wire.submit(node, Create("one more"))
    assert isinstance(next(outcome for outcome in wire.outcomes[node] if outcome.number == late), Refused)


@pytest.mark.long
def test_continuous_changes_respect_peer_rate_limits() -> None:
    config = Config.lan().but(news_rate=60)
    wire = Wire(8, config=config)
    assert wire.run_until(wire.agree, 10)
    busy, node = wire.nodes[:2]
    wire.submit(busy, Join("g", "a", NOTHING, create=True))
    wire.run(5)
    seconds, gossip, settling = 3, 0, 0
    own = busy.state.own
    for step in range(seconds * 300):
        now = wire.now + step / 300
        change = MembershipRegister("g", "a", step + 2, own.node_id, 1, NOTHING)
        node.receive(sealed_by(own.node_id, node.node_id, Rumours([change.packed])), own.address, now)
        node.tick(now)
        for datagram, _ in node.datagrams(now):
            sections = opened(datagram).sections
            gossip += all(isinstance(section, Rumours) for section in sections)
            settling += any(isinstance(section, Acks | AckRequest) for section in sections)
        assert len(node._rumours) <= 2
    burst = max(config.news_rate / 4, config.fanout)
    repeats = (seconds / config.gossip_interval + 1) * config.fanout
    assert config.news_rate <= gossip <= burst + config.news_rate * seconds + repeats
    assert settling <= 3 * (seconds / config.settle_pace + 1) + 2 * (seconds / config.settle_retry + 1)


@pytest.mark.parametrize("own_rank", [0, 2], ids=["counted", "aside"])
def test_node_limit_holds_after_the_own_register_is_dropped(own_rank):
    nodes = sorted(map(a_node, range(3)), key=eviction_priority)
    own = nodes[own_rank]
    replica = Replica(Limits(nodes=2), own.node_id)
    for register in nodes:
        replica.merge(register)
    assert replica.aside == (own is nodes[-1])
    replica.drop(own)
    assert not replica.aside
    for number in range(3, 6):
        replica.merge(a_node(number))
    assert len(replica.nodes) == 2
    check_maps(replica)


def test_node_over_limit_keeps_own_register_locally() -> None:
    wire = Wire(3, limits=Limits(nodes=2))
    wire.run(10)
    aside = [node for node in wire.nodes if node.state.replica.aside]
    inside = [node for node in wire.nodes if node not in aside]
    assert len(aside) == 1
    assert len({node.state.replica.digest for node in wire.nodes}) == 1
    for node in inside:
        assert set(node.state.replica.nodes) == {peer.node_id for peer in inside}
    assert set(aside[0].state.replica.nodes) == {peer.node_id for peer in wire.nodes}
    wire.submit(inside[0], Join("g", "a", NOTHING, create=True))
    assert wire.run_until(lambda: "a" in aside[0].state.views["g"], 5)
    wire.submit(aside[0], Join("g", "b", NOTHING))
    (refused,) = [outcome for outcome in wire.outcomes[aside[0]] if isinstance(outcome, Refused)]
    assert isinstance(refused.error, LimitExceeded)
    assert "the cluster has 3 nodes, the limit is 2: this node is over the limit" in str(refused.error)
    # The node is admitted once a dead node's tombstone expires and frees capacity.
    wire.crash(inside[1])
    gone = inside[1].node_id
    assert wire.run_until(lambda: all(gone not in peer.state.live for peer in (inside[0], aside[0])), 60)
    wire.run(10)  # let rumours about the dead node die out
    for node in (inside[0], aside[0]):
        node._updater.forget(node.state.replica.nodes[gone])
        wire.turn(node)
    assert not aside[0].state.replica.aside
    assert wire.run_until(wire.agree, 30)


def test_evicting_suspect_clears_its_state() -> None:
    wire = Wire(2, limits=Limits(nodes=3))
    assert wire.run_until(wire.agree, 10)
    observer = wire.nodes[0]
    candidates = sorted((a_node(number) for number in range(500, 600)), key=eviction_priority)
    last = max(eviction_priority(node.state.own) for node in wire.nodes)
    victim = next(candidate for candidate in candidates if eviction_priority(candidate) > last)
    wire.crash(wire.nodes[1])
    flood(observer, [GroupRegister("g", 1), victim, a_record("g", "a", 0)], wire)
    flood(observer, [victim.become(Status.SUSPECT)], wire)
    assert victim.node_id in observer._detector.suspicions
    lower = next(
        candidate for candidate in candidates if eviction_priority(candidate) < eviction_priority(victim)
    )
    meet(observer, 7, wire.now)
    observer.receive(sealed(7, observer.node_id, Rumours([lower.packed])), an_address(7), wire.now)
    wire.turn(observer)
    assert victim.node_id not in observer.state.replica.nodes
    assert victim.node_id not in observer._detector.suspicions
    assert victim.node_id not in observer.state.live
    assert NodeFailed in [
        type(event) for event in wire.events[observer] if getattr(event, "node_id", None) == victim.node_id
    ]
    wire.run(60)


def test_evicting_group_emits_deletion_and_completes_its_operations() -> None:
    wire = Wire(2, limits=Limits(groups=1))
    assert wire.run_until(wire.agree, 10)
    names = sorted(
        (f"g{index}" for index in range(9)), key=lambda name: eviction_priority(GroupRegister(name, 1))
    )
    one, other = wire.nodes
    wire.submit(one, Join(names[5], "a", NOTHING, create=True))
    assert wire.run_until(lambda: any(isinstance(outcome, Done) for outcome in wire.outcomes[one]), 10)
    wire.cut = lambda source, target: True
    number = wire.submit(one, Join(names[5], "b", NOTHING))
    stamp, digest = (one._convergence.entry(WHOLE).stamp, one._convergence[WHOLE].digest)
    one._updater.clean_up_evicted(GroupRegister(names[5], 1), wire.now)
    assert one._convergence[WHOLE].digest != digest
    assert one._convergence[WHOLE].stamp > stamp  # a stamp identifies exactly one view
    flood(one, [GroupRegister(names[0], 1)], wire)
    assert Done(number, converged=False) in wire.outcomes[one]
    wire.cut = lambda source, target: False
    assert wire.run_until(lambda: all(names[0] in node.state.replica.groups for node in wire.nodes), 30)
    assert wire.run_until(lambda: one.state.replica.digest == other.state.replica.digest, 30)
    wire.run(20)
    for node in wire.nodes:
        emitted: list[type[Event]] = [
            type(event) for event in wire.events[node] if getattr(event, "group_id", None) == names[5]
        ]
        assert (emitted.count(GroupCreated), emitted.count(GroupDeleted)) == (1, 1)
        assert emitted[-1] is GroupDeleted
        assert names[5] not in node._convergence._scopes


def test_evicting_group_ends_its_local_memberships():
    evicting, evicted = sorted(GROUPS[:2], key=lambda name: eviction_priority(GroupRegister(name, 1)))
    wire = Wire(1, limits=Limits(groups=1))
    (node,) = wire.nodes
    for member in ("a", "b"):
        wire.submit(node, Join(evicted, member, NOTHING, create=True, token=f"join of {member}"))
    wire.run(1)
    flood(node, [GroupRegister(evicting, 1)], wire)
    assert set(node.state.replica.groups) == {evicting}
    assert node.state.memberships.ended == [("join of a", "removed"), ("join of b", "removed")]
    assert node.state.memberships.members(evicted) == []


def test_full_group_makes_room_only_with_a_tombstone_of_its_own():
    state = State(an_id(0), 1000.0, Limits(members=1))
    elsewhere, here = (a_record(group, "gone", 0, capabilities=None) for group in "hg")
    for register in (a_node(0), GroupRegister("g", 1), GroupRegister("h", 1), elsewhere, here):
        state.merge(register, 0.0)
    state.tombstones.now = MIN_EVICTION_AGE
    assert state.tombstone_to_forget_for(a_record("g", "new", 0), 0.0) == here


def test_evicted_member_is_no_longer_gossiped_and_its_group_remains():
    evicting, evicted = sorted((a_record("g", member, 1) for member in "ab"), key=eviction_priority)
    wire = Wire(1, limits=Limits(members=1))
    (node,) = wire.nodes
    for register in (a_node(1), GroupRegister("g", 1), evicted, evicting):
        node._merge(register, 0.0)
    assert list(node.state.views["g"].values()) == [evicting]
    rumours = b"".join(node._gossip.fill(1000))
    assert evicting.packed in rumours
    assert evicted.packed not in rumours
    assert "g" in node._convergence._scopes


# Logging.


def test_limit_warning_is_logged_at_powers_of_ten_and_names_top_writer(
    caplog: pytest.LogCaptureFixture,
) -> None:
    caplog.set_level(logging.WARNING, "gossipgroups")
    replica = Replica(Limits(nodes=2, groups=3, members=5, presences=99), an_id(0))
    log = LimitLog("host-1")
    for register in (a_node(0), a_node(1), GroupRegister("g", 1)):
        replica.merge(register)
    log.report(replica, 0.0)
    assert caplog.records == []
    for number in range(300):
        replica.merge(a_record("g", f"m{number}", 1))
        log.report(replica, 0.0)
    assert len(caplog.messages) == 3  # at 1, 10 and 100
    assert all(
        "of group 'g'; the most records (5) were written by node 'n1' at 10.0.0.2" in message
        for message in caplog.messages
    )
    for number in range(4, 40):
        replica.merge(GroupRegister(f"flood-{number}", 1))
    log.report(replica, 0.0)
    assert "limit on groups" in caplog.messages[-1]
    assert "group 'flood-" in caplog.messages[-1]
    while not replica.aside:
        number += 1
        replica.merge(a_node(number))
    log.report(replica, 0.0)
    assert "this node is itself over the limit" in caplog.messages[-1]


def test_deletion_is_allowed_at_limit() -> None:
    rules = make_rules(FULL, [GroupRegister("g", 1), GroupRegister("h", 1)])
    assert rules.registers(Delete("g")) == [GroupRegister("g", 2)]


def test_applications_cannot_use_up_the_claim_groups() -> None:
    wire = Wire(2, limits=Limits(groups=40, reserve_from=20))
    assert wire.run_until(wire.agree, 10)
    new, old = wire.nodes
    old.state.replica.limits = Limits(groups=40)  # like a release that reserves nothing
    for node, numbers, total in ((new, range(20), 20), (new, [20], 37), (old, range(21, 50), 40)):
        for number in numbers:
            wire.submit(node, Create(f"g{number}"))
        wire.run(3)
        assert len(old.state.replica.groups) == total
    joins = [wire.submit(new, Join(group, "claim", NOTHING, create=True)) for group in CLAIM_GROUPS]
    wire.run(3)
    assert all(Done(number, converged=True) in wire.outcomes[new] for number in joins)
    assert not any(isinstance(outcome, Refused) for outcome in wire.outcomes[new])


@pytest.mark.parametrize("group", ["g", "new", CLAIM_GROUPS[0]])
def test_late_reservation_evicts_nothing(group: str) -> None:
    wire = Wire(1, limits=Limits(groups=5, reserve_from=1))
    (node,) = wire.nodes
    wire.submit(node, Create("g"))
    number = wire.submit(node, Join(group, "a", NOTHING, create=True))
    wire.run(1)
    assert Done(number, converged=True) in wire.outcomes[node]
    assert len(node.state.replica.groups) == 5
    assert not node.stats.over_limit
