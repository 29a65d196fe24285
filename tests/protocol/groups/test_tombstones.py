"""Tombstones are local: they are excluded from digests and state transfers, and sent on demand."""

import pytest

from gossipgroups.config import Config
from gossipgroups.protocol.convergence.operations import Done
from gossipgroups.protocol.groups import tombstones
from gossipgroups.protocol.groups.epochs import epoch_of, exists
from gossipgroups.protocol.groups.rules import Create, Delete, Join, Leave
from gossipgroups.protocol.receiving.receiver import MAX_JOIN_TOMBSTONES
from gossipgroups.protocol.registers import GroupRegister, NodeRegister, Register
from gossipgroups.protocol.state import State
from gossipgroups.protocol.status import Status
from tests.support.nodes import NOTHING, Wire, a_node, a_record, an_id

GONE: list[Register] = [
    *(a_node(100 + index, 0, Status.DEAD) for index in range(500)),
    *(GroupRegister(f"old-{index}", 2) for index in range(500)),
    *(a_record("g", f"old-{index}", 100 + index, clock=7) for index in range(500)),
]


def cluster_with_tombstones(count: int) -> Wire:
    """Return a cluster whose nodes store many tombstones and have each joined group `g`."""
    wire = Wire(count)
    assert wire.run_until(wire.agree, 10)
    for node in wire.nodes:
        for register in GONE:
            node.state.merge(register, wire.now)
        wire.submit(node, Join("g", node.state.own.name, NOTHING, create=True))
    assert wire.run_until(wire.agree, 10)
    return wire


def test_joiner_gets_full_live_state_but_few_tombstones() -> None:
    wire = cluster_with_tombstones(3)
    before = len(wire.sent)
    joiner = wire.add(seeds=wire.nodes[:1])
    at = joiner.state.own.address
    assert wire.run_until(lambda: joiner.joined, 1)
    assert set(joiner.state.views["g"]) == {"n0", "n1", "n2"}
    wire.run(10)
    assert wire.agree()
    received = set(GONE) & set(joiner.state.replica.by_hash.values())
    assert all(isinstance(register, NodeRegister) for register in received)
    assert len(received) == MAX_JOIN_TOMBSTONES
    joiner_bytes = (
        len(datagram) for _, node, datagram, to in wire.sent[before:] if node is joiner or to == at
    )
    assert sum(joiner_bytes) < 15_000


def test_join_overrides_tombstone_unknown_to_joiner() -> None:
    wire = cluster_with_tombstones(3)
    joiner = wire.add(seeds=wire.nodes[:1])
    assert wire.run_until(lambda: joiner.joined, 1)
    wire.submit(joiner, Join("old-3", "a", NOTHING, create=True))
    wire.submit(joiner, Join("g", "old-3", NOTHING))
    assert wire.run_until(wire.agree, 1)
    for node in wire.nodes:
        assert set(node.state.views["old-3"]) == {"a"}
        assert node.state.views["g"]["old-3"].node_id == joiner.node_id


def test_partitioned_node_does_not_resurrect_deleted_state() -> None:
    wire = Wire(4)
    assert wire.run_until(wire.agree, 10)
    *others, isolated = wire.nodes
    wire.submit(isolated, Create("g"))
    assert wire.run_until(wire.agree, 10)
    wire.cut = lambda source, target: isolated in (source, target)
    wire.run(20)
    wire.crash(others[0])
    wire.submit(others[1], Delete("g"))
    wire.run(20)
    newcomer = wire.add(seeds=others[1:2])
    wire.run(5)
    wire.cut = lambda source, target: False
    wire.run(40)
    assert wire.agree()
    for node in (*others[1:], isolated, newcomer):
        assert not exists(epoch_of(node.state.replica, "g"))
        assert set(node.state.live.ids) == {peer.node_id for peer in wire.running}


def test_create_overrides_deletion_unknown_to_creator() -> None:
    wire = cluster_with_tombstones(3)
    joiner = wire.add(seeds=wire.nodes[:1])
    assert wire.run_until(lambda: joiner.joined, 1)
    number = wire.submit(joiner, Create("old-3"))
    assert wire.run_until(lambda: Done(number, converged=True) in wire.outcomes[joiner], 1)
    assert all(node.state.replica.groups["old-3"].epoch == 3 for node in wire.nodes)


@pytest.mark.parametrize("age", [5, 9.4, 10, 25])
@pytest.mark.parametrize(
    ("removal", "operation"),
    [
        ([Create("g"), Delete("g")], Create("g")),
        ([Create("g"), Delete("g")], Join("g", "a", NOTHING, create=True)),
        ([Join("g", "a", NOTHING, create=True), Leave("g", "a")], Join("g", "a", NOTHING)),
    ],
    ids=["create", "join and create", "join again"],
)
def test_operation_overrides_a_tombstone_that_only_its_peers_still_keep(removal, operation, age):
    wire = Wire(2)
    assert wire.run_until(wire.agree, 10)
    for step in removal:
        wire.submit(wire.nodes[0], step)
        assert wire.run_until(wire.agree, 1)
    wire.run(age)
    wire.config = Config.lan().but(forget_after=10)
    forgetful = wire.add(seeds=wire.nodes[:1])
    assert wire.run_until(lambda: forgetful.joined, 1)
    number = wire.submit(forgetful, operation)
    assert wire.run_until(lambda: Done(number, converged=True) in wire.outcomes[forgetful], 1)
    wire.run(15)
    for node in wire.nodes:
        assert exists(epoch_of(node.state.replica, "g"))
        assert list(node.state.views["g"]) == (["a"] if isinstance(operation, Join) else [])


def test_expired_tombstone_lives_again_only_if_it_replaces_a_register():
    state, deletion = State(an_id(0), 10.0), GroupRegister("g", 2)
    assert state.merge(deletion, 100.0, age=25) is None
    state.merge(GroupRegister("g", 1), 100.0)
    state.merge(deletion, 100.0, age=25)
    state.merge(deletion, 105.0, age=30)
    assert state.tombstones.expired(109.0) == []
    assert state.tombstones.expired(110.0) == [deletion]


def test_deletion_converges_when_newcomer_never_knew_the_group(monkeypatch) -> None:
    wire = Wire(3)
    assert wire.run_until(wire.agree, 10)
    one, other, slow = wire.nodes
    wire.submit(one, Join("g", "a", NOTHING, create=True))
    assert wire.run_until(wire.agree, 10)
    wire.pause(slow)
    numbers = [wire.submit(one, command) for command in (Leave("g", "a"), Delete("g"))]
    wire.run(1)
    newcomer = wire.add(seeds=[other])
    merge = newcomer.state.merge

    def merge_others(register, *arguments):  # a late rumour could deliver the deletion
        return None if isinstance(register, GroupRegister) else merge(register, *arguments)

    monkeypatch.setattr(newcomer.state, "merge", merge_others)
    assert wire.run_until(lambda: newcomer.joined, 1)
    wire.resume(slow)
    assert wire.run_until(lambda: len(wire.outcomes[one]) == 6, 5)
    assert "g" not in newcomer.state.replica.groups
    assert all(Done(number, converged=True) in wire.outcomes[one] for number in numbers)
    assert wire.run_until(lambda: not one._convergence.open, 5)


def test_partition_heals_after_one_side_is_fully_replaced() -> None:
    wire = Wire(4)
    assert wire.run_until(wire.agree, 10)
    one, other = wire.nodes[:2], wire.nodes[2:]
    wire.cut = lambda source, target: (source in other) != (target in other)
    wire.run(30)
    for node in one:
        fresh = wire.add(seeds=[peer for peer in wire.running if peer not in other][-1:])
        wire.run(5)
        wire.crash(node)
        assert fresh.joined
    wire.cut = lambda source, target: False
    assert wire.run_until(lambda: all(len(peer.state.live) == 4 for peer in wire.running), 60)


@pytest.mark.parametrize("excess", [10, 2 * tombstones.MAX_EVICTIONS_PER_TURN])
def test_oldest_dead_nodes_expire_when_their_limit_is_exceeded(excess) -> None:
    state = State(an_id(0), 100.0)
    state.merge(a_node(0), 0.0)
    dead = [a_node(index, 0, Status.DEAD) for index in range(1, tombstones.MAX_DEAD_NODES + excess + 1)]
    for register in dead:
        state.merge(register, 0.0)
    assert state.tombstones.expired(1.0) == dead[: min(excess, tombstones.MAX_EVICTIONS_PER_TURN)]


@pytest.mark.long
@pytest.mark.usefixtures("untraced_test")
def test_join_completes_only_after_large_state_transfer() -> None:
    wire = Wire(1)
    for number in range(20_000):
        wire.nodes[0]._merge(GroupRegister(f"g{number}", 1), wire.now)
    wire.run(1)
    joiner = wire.add(seeds=wire.nodes)
    assert wire.run_until(lambda: joiner.joined, 5)
    assert len(joiner.state.replica.groups) == 20_000


def test_join_completes_under_continuous_changes() -> None:
    wire = Wire(2)
    assert wire.run_until(wire.agree, 10)
    busy = wire.nodes[0]
    wire.cut = lambda source, target: source is busy and target is not wire.nodes[1]
    joiner = wire.add(seeds=wire.nodes[1:])
    for number in range(2_000):
        wire.submit(busy, Create(f"g{number}"))
        if joiner.joined:
            break
        wire.run(0.001)
    assert joiner.joined
    assert isinstance(joiner.state.own, NodeRegister)
