"""A running member never appears to leave because an older process's state superseded its record."""

import os
from itertools import product
from unittest.mock import Mock

import pytest

from gossipgroups.config import Config
from gossipgroups.events import GroupDeleted, MemberJoinedGroup, MemberLeftGroup
from gossipgroups.protocol.groups.rules import Create, Delete, Join, Leave, Update
from gossipgroups.protocol.node import Node
from gossipgroups.protocol.registers import GroupRegister
from gossipgroups.protocol.snapshot import Snapshot
from gossipgroups.protocol.status import Status
from gossipgroups.protocol.wire.messages import ROOT
from tests.support.nodes import NOTHING, Wire, a_node, a_record, an_id
from tests.support.reporter import GROUP, NODES, Reporter

SEEDS = int(os.environ.get("GOSSIPGROUPS_RESTARTS", "1"))
OLD_LEAVE = a_record("g", "a", 9, clock=5, capabilities=None)
RESTORED = a_record("g", "a", 1, clock=6)


def restart_apart(
    seed: int, *, count: int, ending: str, is_recreated: bool, groups: str = "g"
) -> tuple[Wire, list[Node]]:
    """Replace `count` of six members with processes that form their own cluster and join the group there."""
    wire = Wire(6, seed=seed, config=Config.lan().but(seed_interval=0.2))
    old, others = wire.nodes[:count], wire.nodes[count:]
    wire.run(0.5)
    for command in (Create("g"), Delete("g")) if is_recreated else ():
        wire.submit(others[0], command)
        wire.run(0.1)
    for (number, node), group in product(enumerate(wire.nodes), groups):
        wire.submit(node, Join(group, f"m{number}", NOTHING, create=True))
        wire.submit(node, Update(group, f"m{number}", b"\x01"))
    wire.run(0.5)
    for number, node in enumerate(old):
        if ending == "stop":
            wire.submit(node, Leave("g", f"m{number}"))
            node.leave(wire.now)
            wire.turn(node)
            wire.run(0.1)
        wire.crash(node)
    wire.run({"stop": 0, "crash": 5, "unnoticed": 0, "moved": 0.8}[ending])
    new = []
    wire.cut = lambda source, target: (source in others) != (target in others)
    for node in old:
        new.append(wire.add(seeds=new[:1], address=None if ending == "moved" else node.state.own.address))
    for (number, node), group in product(enumerate(new), groups):
        wire.submit(node, Join(group, f"m{number}", NOTHING, create=True))
    assert wire.run_until(lambda: all(len(node.reports.reported("g")) == count for node in new), 1)
    wire.cut = lambda source, target: False
    new[0].seek((others[0].state.own.address,), wire.now)
    wire.turn(new[0])
    return wire, new


@pytest.mark.long
@pytest.mark.parametrize(
    ("ending", "count", "is_recreated"),
    [
        ("stop", 3, False),
        ("crash", 3, False),
        ("unnoticed", 3, False),
        ("moved", 3, False),
        ("moved", 1, False),
        ("stop", 3, True),
        ("crash", 1, True),
    ],
)
def test_members_that_restart_apart_from_the_cluster_never_appear_to_leave(
    ending: str, count: int, is_recreated: bool
) -> None:
    restarted = {f"m{number}" for number in range(count)}
    for seed in range(SEEDS):
        wire, new = restart_apart(seed, count=count, ending=ending, is_recreated=is_recreated)

        def is_merged(wire: Wire = wire, new: list[Node] = new) -> bool:
            assert all(restarted <= node.state.shown("g").keys() for node in new)
            return wire.agree() and not any(node.reports.pending for node in wire.running)

        assert wire.run_until(is_merged, 15)
        for node in new:
            assert not [e for e in wire.events[node] if isinstance(e, MemberLeftGroup | GroupDeleted)]
            assert len(node.reports.reported("g")) == 6
            assert not node.state.displaced


def test_restarted_member_of_many_groups_never_appears_to_leave() -> None:
    """Many groups converge together, which must wait for the predecessor too."""
    wire, (node,) = restart_apart(0, count=1, ending="moved", is_recreated=False, groups="abcdefghij")
    wire.run(4)
    assert wire.agree()
    assert not node.reports.pending
    assert not [event for event in wire.events[node] if isinstance(event, MemberLeftGroup)]


def probing_predecessor() -> tuple[Wire, Node]:
    """Return a restarted node whose member's record has just been superseded by its predecessor's.

    In about 5 % of merges, the record arrives before the predecessor's register, so there is nobody to probe.
    """
    for seed in range(5):
        wire, (node,) = restart_apart(seed, count=1, ending="moved", is_recreated=False)
        if wire.run_until(lambda node=node: node.state.views["g"]["m0"].node_id != node.node_id, 1):
            return wire, node
    pytest.fail("no restarted node has waited for its predecessor")


def test_update_waits_while_the_predecessor_is_probed() -> None:
    wire, node = probing_predecessor()
    wire.submit(node, Update("g", "m0", b"\x02"))
    wire.submit(node, Create("later"))
    assert "later" in node.state.replica.groups  # or the probe would delay the renewals of majority leases
    wire.run(4)
    assert {peer.state.views["g"]["m0"].capabilities for peer in wire.running} == {b"\x02"}


@pytest.mark.parametrize("command", [Create("h"), Update("g", "m0", b"\x02"), Leave("g", "m0", own=True)])
def test_node_reads_its_own_member_while_the_predecessor_is_probed(command):
    wire, node = probing_predecessor()
    snapshot = Snapshot().next(node.state, 0)
    assert snapshot.view("g")["m0"].node_id == node.reports.current("g").records["m0"].node_id == node.node_id
    node.submit(command, wire.now)
    record = snapshot.next(node.state, 0).view("g")["m0"]
    assert (record.node_id == node.node_id) != isinstance(command, Leave)
    assert (record.capabilities == b"\x02") == isinstance(command, Update)


def displaced(*registers) -> Reporter:
    """Return a node that has reported member "a" of node 1, and has then merged `registers`."""
    reporter = Reporter(*NODES, GROUP, a_record("g", "a", 1))
    reporter.report(ROOT)
    reporter.report("g")
    reporter.merge(*registers)
    return reporter


def test_displaced_member_stays_visible_with_its_latest_capabilities() -> None:
    updated = a_record("g", "a", 1, clock=2, capabilities=b"\x07")
    reporter = displaced(updated)
    reporter.merge(OLD_LEAVE)
    assert not reporter.state.views["g"]
    assert reporter.state.shown("g") == reporter.reports.current("g").records == {"a": updated}


def test_restored_member_emits_no_event() -> None:
    reporter = displaced(OLD_LEAVE)
    reporter.merge(RESTORED)
    assert not reporter.state.displaced
    assert reporter.report("g") == []


@pytest.mark.parametrize("converged", [True, False])
def test_member_that_is_not_restored_leaves_with_the_next_report(converged: bool) -> None:
    reporter = displaced(OLD_LEAVE)
    reporter.state.changed_groups.add("g")
    snapshot = Snapshot().next(reporter.state, 0)
    assert "a" in snapshot.view("g")
    assert reporter.report("g", converged=converged) == [MemberLeftGroup("g", converged, "a", "left")]
    assert not snapshot.next(reporter.state, 0).view("g")


@pytest.mark.parametrize("status", [Status.SUSPECT, Status.DEAD])
@pytest.mark.parametrize(("writer", "reason"), [(9, "failed"), (1, "left")])
def test_leave_of_a_predecessor_is_not_attributed_to_an_unreachable_member(status, writer, reason):
    """The member returns if its node does, which never happens after "left"."""
    reporter = displaced(a_record("g", "a", writer, clock=5, capabilities=None), a_node(1, 0, status))
    assert reporter.report("g") == [MemberLeftGroup("g", True, "a", reason)]


@pytest.mark.parametrize("first_turn", [1, 2, 3, 4])
def test_member_that_left_before_its_node_crashed_has_left(first_turn):
    """It leaves, and then joins and leaves on another node. The first turn brings this many of the writes."""
    writes = [
        a_record("g", "a", 1, clock=5, capabilities=None),
        a_record("g", "a", 2, clock=6),
        a_record("g", "a", 2, clock=7, capabilities=None),
        a_node(1, 0, Status.DEAD),
    ]
    reporter = displaced(*writes[:first_turn])
    reporter.merge(*writes[first_turn:])
    assert reporter.report("g") == [MemberLeftGroup("g", True, "a", "left")]


def test_member_whose_node_crashed_has_failed_although_its_successor_left():
    reporter = displaced(a_node(1, 0, Status.DEAD))
    reporter.merge(a_record("g", "a", 2, clock=7, capabilities=None))
    assert reporter.report("g") == [MemberLeftGroup("g", True, "a", "failed")]


def test_displaced_member_disappears_with_its_node() -> None:
    reporter = displaced(OLD_LEAVE)
    reporter.merge(a_node(1, 0, Status.DEAD))
    assert not reporter.state.shown("g")
    reporter.merge(a_node(1, 1), RESTORED)
    assert [type(event) for event in reporter.report("g")] == [MemberLeftGroup, MemberJoinedGroup]


@pytest.mark.parametrize(
    "register",
    [
        a_record("g", "a", 1, clock=2, capabilities=None),
        a_record("g", "a", 0, clock=9, capabilities=None),
        GroupRegister("g", 3),
    ],
    ids=["its own leave", "a local leave", "a new epoch without a local member"],
)
def test_other_removals_are_visible_immediately(register) -> None:
    assert not displaced(register).state.shown("g")


def test_report_waits_while_a_suspect_holds_the_id_of_a_healthy_member() -> None:
    reporter = displaced(a_record("g", "a", 2, clock=5))
    assert reporter.state.shown("g")["a"].node_id == an_id(2)
    assert not reporter.reports.must_wait("g")
    reporter.merge(a_node(2, 0, Status.SUSPECT))
    assert reporter.reports.must_wait("g")
    reporter.merge(a_node(1, 0, Status.SUSPECT))
    assert not reporter.reports.must_wait("g")


def test_local_members_are_read_once_per_new_epoch(monkeypatch: pytest.MonkeyPatch) -> None:
    """Reading them for each join or restored member would make a burst quadratic."""
    local, remote = a_record("g", "local", 0), [f"m{number}" for number in range(20)]
    reporter = Reporter(*NODES, GROUP, local, *(a_record("g", member, 1) for member in remote))
    reporter.state.memberships.written(local)
    reporter.report(ROOT)
    reporter.report("g")
    has_stayed = Mock(wraps=reporter.reports._has_stayed)
    monkeypatch.setattr(reporter.reports, "_has_stayed", has_stayed)
    reporter.merge(GroupRegister("g", 3))
    assert reporter.state.displaced["g"].keys() == {"local", *remote}
    for member in remote:
        reporter.merge(a_record("g", f"new {member}", 2, epoch=3))
        reporter.merge(a_record("g", member, 1, clock=2, epoch=3))
    assert reporter.state.displaced["g"].keys() == {"local"}
    assert has_stayed.call_count == 1
