"""A group's events are ordered, carry the correct reasons, and reproduce its last reported view."""

from math import inf

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from gossipgroups.events import (
    GroupCreated,
    GroupDeleted,
    MemberCapabilitiesUpdated,
    MemberJoinedGroup,
    MemberLeftGroup,
    Reason,
)
from gossipgroups.protocol.convergence.scopes import epoch_scope
from gossipgroups.protocol.convergence.view_reports import ViewReport
from gossipgroups.protocol.registers import GroupRegister, Register
from gossipgroups.protocol.status import Status
from gossipgroups.protocol.wire.messages import ROOT, WHOLE, Scope
from tests.support.nodes import a_node, a_record, an_id, registers
from tests.support.reporter import CONFIG, GROUP, NODES, Reporter

DEADLINE = CONFIG.convergence_deadline


def test_members_are_reported_after_group_creation() -> None:
    reporter = Reporter(*NODES, GROUP, a_record("g", "a", 1))
    assert reporter.reports.waits_for_root("g")
    assert not reporter.reports.waits_for_root(ROOT)
    assert reporter.report("g", converged=False) == []
    assert reporter.report(ROOT) == [GroupCreated("g", True)]
    assert not reporter.reports.waits_for_root("g")
    assert reporter.report("g") == [MemberJoinedGroup("g", True, "a")]


def test_group_report_returns_false_until_group_creation_is_reported() -> None:
    reporter = Reporter(*NODES, GROUP, a_record("g", "a", 1))
    assert reporter.reports.report("g", False, 0.0) is False
    assert reporter.reports.report(ROOT, True, 0.0) is True
    assert reporter.reports.report("g", True, 0.0) is True
    assert reporter.reports.report(WHOLE, True, 0.0) is True
    assert not reporter.reports.pending


def test_member_events_wait_for_the_deadline_of_the_group_creation() -> None:
    reporter = Reporter(*NODES)
    reporter.reports.changed("g", 0.0)
    reporter.merge(GROUP, a_record("g", "a", 1), now=5.0)
    assert reporter.reports.overdue(DEADLINE) == ["g"]
    assert reporter.report("g", converged=False) == []
    assert reporter.reports.overdue(DEADLINE) == []
    assert reporter.reports.overdue(5.0 + DEADLINE) == [ROOT, "g"]


def test_deletion_is_reported_after_member_leaves() -> None:
    reporter = Reporter(*NODES, GROUP, a_record("g", "a", 1))
    reporter.report(ROOT)
    reporter.report("g")
    reporter.merge(GroupRegister("g", 2))
    assert reporter.report(ROOT) == [MemberLeftGroup("g", True, "a", "deleted"), GroupDeleted("g", True)]
    assert reporter.report("g") == []


def test_recreated_group_emits_deletion_and_creation() -> None:
    reporter = Reporter(*NODES, GROUP, a_record("g", "a", 1))
    reporter.report(ROOT)
    reporter.report("g")
    reporter.merge(GroupRegister("g", 3), a_record("g", "a", 1, clock=2, epoch=3))
    assert reporter.report(ROOT) == [
        MemberLeftGroup("g", True, "a", "deleted"),
        GroupDeleted("g", True),
        GroupCreated("g", True),
    ]
    assert reporter.report("g") == [MemberJoinedGroup("g", True, "a")]


def test_transient_empty_group_emits_no_events() -> None:
    reporter = Reporter(GROUP, GroupRegister("g", 2))
    assert reporter.report(ROOT) == []


def _joined(*more: Register) -> Reporter:
    reporter = Reporter(*NODES, GROUP, a_record("g", "a", 1), *more)
    reporter.report(ROOT)
    assert reporter.report("g")
    return reporter


@pytest.mark.parametrize(
    ("then", "reason"),
    [
        ([a_record("g", "a", 1, clock=2, capabilities=None)], "left"),
        ([a_record("g", "a", 2, clock=2, capabilities=None)], "left"),
        ([a_node(1, 0, Status.LEFT)], "left"),
        ([a_node(1, 0, Status.DEAD)], "failed"),
        ([GroupRegister("g", 2)], "deleted"),
        ([a_node(1, 0, Status.DEAD), GroupRegister("g", 2)], "deleted"),
    ],
)
def test_leave_event_has_the_correct_reason(then: list[Register], reason: Reason) -> None:
    reporter = _joined()
    reporter.merge(*then)
    assert reporter.report("g") == [MemberLeftGroup("g", True, "a", reason)]


@pytest.mark.parametrize("status", [Status.DEAD, Status.LEFT])
def test_member_id_takeover_emits_leave_and_join(status: Status) -> None:
    reporter = _joined()
    reporter.merge(a_node(1, 0, status), a_record("g", "a", 2, clock=2))
    reason: Reason = "failed" if status is Status.DEAD else "left"
    assert reporter.report("g") == [
        MemberLeftGroup("g", True, "a", reason),
        MemberJoinedGroup("g", True, "a"),
    ]


def test_member_id_handover_between_live_nodes_has_leave_reason_left() -> None:
    reporter = _joined()
    reporter.merge(a_record("g", "a", 1, clock=2, capabilities=None), a_record("g", "a", 2, clock=3))
    assert reporter.report("g")[0] == MemberLeftGroup("g", True, "a", "left")


def test_only_changed_capabilities_emit_an_update() -> None:
    reporter = _joined()
    reporter.merge(a_record("g", "a", 1, clock=2, capabilities=b"\x05"))
    assert reporter.report("g") == [MemberCapabilitiesUpdated("g", True, "a")]
    reporter.merge(a_record("g", "a", 1, clock=3, capabilities=b"\x05"))
    assert reporter.report("g") == []


def test_deadline_starts_at_first_unreported_change() -> None:
    reporter = Reporter(*NODES)
    assert reporter.reports.deadline == inf
    reporter.merge(GROUP, now=5.0)
    reporter.merge(a_record("g", "a", 1), now=6.0)
    reporter.merge(a_record("g", "b", 1), now=7.0)
    assert reporter.reports.deadline == 5.0 + DEADLINE
    assert reporter.reports.overdue(5.0 + DEADLINE - 0.1) == []
    assert reporter.reports.overdue(5.0 + DEADLINE) == [ROOT]
    assert reporter.reports.overdue(6.0 + DEADLINE) == [ROOT, "g"]
    assert reporter.report(ROOT, converged=False) == [GroupCreated("g", False)]
    assert reporter.reports.deadline == 6.0 + DEADLINE
    assert reporter.report("g", converged=False) == [
        MemberJoinedGroup("g", False, "a"),
        MemberJoinedGroup("g", False, "b"),
    ]
    assert reporter.reports.deadline == inf


def test_expired_group_has_no_pending_deadline() -> None:
    reporter = Reporter(*NODES, GROUP)
    reporter.merge(a_record("g", "a", 1))
    reporter.report(ROOT)
    reporter.reports.forget("g")
    assert reporter.reports.deadline == inf


def test_expired_group_reports_visible_members_before_deletion() -> None:
    reporter = Reporter(*NODES, GROUP)
    reporter.report(ROOT)
    reporter.merge(a_record("g", "a", 1))
    reporter.reports.forget("g")
    assert reporter.reports.events == [
        MemberJoinedGroup("g", False, "a"),
        MemberLeftGroup("g", False, "a", "left"),
        GroupDeleted("g", False),
    ]


@pytest.mark.parametrize("forgotten", [False, True])
def test_transient_group_with_visible_members_is_reported(forgotten: bool) -> None:
    reporter = Reporter(*NODES, GROUP)
    reporter.merge(a_record("g", "b", 1), a_record("g", "a", 1))
    reporter.merge(GroupRegister("g", 2))
    if forgotten:
        reporter.reports.forget("g")
    assert reporter.report(WHOLE if forgotten else ROOT) == [
        GroupCreated("g", False),
        MemberJoinedGroup("g", False, "a"),
        MemberLeftGroup("g", False, "a", "deleted"),
        MemberJoinedGroup("g", False, "b"),
        MemberLeftGroup("g", False, "b", "deleted"),
        GroupDeleted("g", False),
    ]
    assert reporter.report("g") == []


@given(
    st.lists(registers | st.sampled_from([ROOT, "g", "h"]), max_size=60),
    st.booleans(),
)
@example([GROUP, a_record("g", "a", 1), "g", ROOT, a_node(1, 0, Status.DEAD)], True)
def test_replayed_events_reproduce_the_last_reported_view(
    steps: list[Register | Scope], converged: bool
) -> None:
    reporter = Reporter(*NODES)
    groups: set[str] = set()
    members: dict[str, set[str]] = {"g": set(), "h": set()}
    shown: set[tuple[str, str]] = set()
    joined: set[tuple[str, str]] = set()
    for step in [*steps, ROOT, "g", "h"]:
        if not isinstance(step, int | str):
            reporter.merge(step)
            shown |= {(group, member) for group in members for member in reporter.state.views[group]}
            continue
        for event in reporter.report(step, converged=converged):
            match event:
                case GroupCreated(group):
                    assert group not in groups
                    groups.add(group)
                case GroupDeleted(group):
                    assert not members[group]
                    groups.remove(group)
                case MemberJoinedGroup(group, is_converged, member):
                    assert converged or not is_converged
                    assert member not in members[group]
                    members[group].add(member)
                    joined.add((group, member))
                case MemberLeftGroup(group, _, member):
                    members[group].remove(member)
                case MemberCapabilitiesUpdated(group, _, member):
                    assert member in members[group]
        if isinstance(step, str):
            assert members[step] == set(reporter.reports.reported(step))
    epochs = {group: register.epoch for group, register in reporter.state.replica.groups.items()}
    assert groups == {group for group, epoch in epochs.items() if epoch % 2}
    assert shown == joined, "every visible member must have a join event"
    for group in ("g", "h"):
        assert members[group] == set(reporter.state.views[group])
        assert reporter.reports.reported(group) == reporter.state.views[group]
    assert not reporter.reports._lost


def test_transient_member_emits_join_and_leave() -> None:
    reporter = Reporter(*NODES, GROUP)
    reporter.report(ROOT)
    reporter.merge(a_record("g", "a", 1))
    reporter.merge(a_record("g", "a", 1, clock=2, capabilities=None))
    assert reporter.report("g") == [
        MemberJoinedGroup("g", False, "a"),
        MemberLeftGroup("g", False, "a", "left"),
    ]
    assert reporter.report("g") == []


def test_visible_member_emits_one_join() -> None:
    reporter = Reporter(*NODES, GROUP)
    reporter.report(ROOT)
    reporter.merge(a_record("g", "a", 1))
    assert reporter.report("g") == [MemberJoinedGroup("g", True, "a")]


def test_temporarily_absent_member_emits_leave_and_join() -> None:
    reporter = _joined()
    reporter.merge(a_node(1, 0, Status.DEAD))
    reporter.merge(a_node(1, 1))
    expected = [MemberLeftGroup("g", False, "a", "failed"), MemberJoinedGroup("g", True, "a")]
    assert reporter.report("g") == expected
    assert reporter.report("g") == []


def test_failed_member_emits_one_leave() -> None:
    reporter = _joined()
    reporter.merge(a_node(1, 0, Status.DEAD))
    assert reporter.report("g") == [MemberLeftGroup("g", True, "a", "failed")]
    reporter.merge(a_node(1, 1))
    assert reporter.report("g") == [MemberJoinedGroup("g", True, "a")]


@pytest.mark.parametrize("is_reported", [False, True])
@pytest.mark.parametrize("is_separated", [False, True])
def test_forgotten_group_leaves_no_state_behind(is_reported, is_separated) -> None:
    reporter = Reporter(*NODES, GROUP, a_record("g", "a", 1))
    if is_reported:
        reporter.report(ROOT, converged=False)
        reporter.report("g", converged=False)
    reporter.merge(a_record("g", "a", 1, clock=2, capabilities=None), a_record("g", "b", 2))
    if is_separated:
        assert reporter.reports.separate_epochs(0.0) == ["g"]
    reporter.reports.forget("g")
    tables, scopes = vars(reporter.reports).items(), {"g", epoch_scope("g")}
    assert [name for name, table in tables if isinstance(table, dict | set) and scopes & set(table)] == []


def test_group_that_missed_its_deadline_is_unconverged_until_a_round_completes() -> None:
    reporter = Reporter(*NODES, GROUP, a_record("g", "a", 1))
    reports = reporter.reports
    reporter.report(ROOT)
    assert not reports.current("g").converged
    reports.changed(ROOT, 0.0)  # only the group's own creation would delay its report
    assert reporter.report("g", converged=False) == [MemberJoinedGroup("g", False, "a")]
    assert not reports.current("g").converged
    assert reports.scopes_for("g", 0.0, reopen=False) == set()
    assert reports.scopes_for("g", 0.0, reopen=True) == reports.scopes_for("g", 0.0, reopen=False) == {"g"}
    reporter.report("g")
    assert reports.current("g").converged
    assert reports.scopes_for("g", 0.0, reopen=True) == set()


def test_creation_that_missed_its_deadline_is_awaited_in_the_scope_that_tracks_it() -> None:
    reporter = Reporter(*NODES, GROUP)
    reports = reporter.reports
    reporter.report(ROOT, converged=False)
    assert reports.scopes_for("g", 0.0, reopen=True) == {ROOT}
    assert reports.scopes_for("g", 0.0, reopen=False) == set()
    reporter.report(ROOT, converged=False)
    assert reports.separate_epochs(0.0) == ["g"]
    assert reports.scopes_for("g", 0.0, reopen=True) == {epoch_scope("g")}


@pytest.mark.parametrize(
    ("status", "clock", "is_restart"),
    [(Status.ALIVE, 1, False), (Status.ALIVE, 2, True), (Status.SUSPECT, 1, True)],
)
def test_unreported_member_joins_and_leaves_if_succeeded_but_not_if_outdone(
    status, clock, is_restart
) -> None:
    reporter = Reporter(*NODES, GROUP)
    reporter.report(ROOT)
    reporter.merge(a_record("g", "a", 1, clock=1))
    reporter.merge(a_node(1, 0, status), a_record("g", "a", 2, clock=clock))
    transient = [MemberJoinedGroup, MemberLeftGroup] if is_restart else []
    assert list(map(type, reporter.report("g"))) == [*transient, MemberJoinedGroup]


def test_first_holder_joins_and_leaves_although_its_successor_loses_to_a_rival() -> None:
    reporter = Reporter(*NODES, a_node(3), GROUP)
    reporter.report(ROOT)
    for node, clock in ((1, 1), (2, 2), (3, 2)):
        reporter.merge(a_record("g", "a", node, clock=clock))
    assert list(map(type, reporter.report("g"))) == [MemberJoinedGroup, MemberLeftGroup, MemberJoinedGroup]


def test_members_of_a_forgotten_node_have_failed() -> None:
    reporter = _joined()
    reporter.merge(a_record("g", "b", 1))
    reporter.state.forget(a_node(1))
    reporter.merge(a_record("g", "b", 2))
    leaves = [event for event in reporter.report("g") if isinstance(event, MemberLeftGroup)]
    assert sorted((event.member_id, event.reason) for event in leaves) == [("a", "failed"), ("b", "failed")]


@pytest.mark.parametrize(("node", "reason"), [(0, "replaced"), (1, "left")])
def test_only_the_node_that_lost_an_id_reports_it_as_replaced(node, reason) -> None:
    reporter = Reporter(*NODES, GROUP, a_record("g", "a", node))
    reporter.report(ROOT)
    reporter.report("g")
    reporter.state.memberships.replaced("g", "a")
    reporter.merge(a_record("g", "a", 2, clock=2))
    assert reporter.report("g")[0].reason == reason


@pytest.mark.parametrize("is_deleted", [False, True])
def test_forgotten_group_ends_with_an_empty_view(is_deleted) -> None:
    reporter = _joined(*(a_record("g", str(number), number) for number in (2, 3)), a_node(3))
    views = reporter.reports.views
    views.followed = {"g"}
    reporter.state.live.lost.add(an_id(1))
    reporter.merge(a_node(1, 0, Status.DEAD), a_node(2, 0, Status.SUSPECT), a_node(3, 0, Status.SUSPECT))
    reporter.report("g")
    assert views.deadline < inf, "the view is held"
    if is_deleted:
        reporter.merge(GroupRegister("g", 2))
        reporter.report(ROOT)
    reporter.reports.forget("g")
    assert (views.unpublished, views.deadline) == ({"g": ViewReport({}, converged=is_deleted)}, inf)


def reporter_with_a_watch():
    """Return a reporter that has reported member "a" of node 1, and records the later changes."""
    reporter = Reporter(*NODES, GROUP, a_record("g", "a", 1))
    reporter.report(ROOT)
    reporter.report("g")
    reporter.reports.changes = []
    return reporter


def test_member_whose_record_was_evicted_has_not_left_voluntarily():
    reporter = reporter_with_a_watch()
    reporter.state.forget(a_record("g", "a", 1))
    reporter.merge()
    reporter.merge(a_node(1, 0, Status.DEAD), a_record("g", "a", 2, clock=2, capabilities=None))
    assert reporter.report("g") == [MemberLeftGroup("g", True, "a", "failed")]


def test_overdue_group_does_not_wait_for_a_creation_that_has_no_deadline():
    reporter = Reporter(*NODES)
    reporter.state.merge(GROUP, 0.0)
    reporter.reports.changed("g", 0.0)
    assert reporter.reports.waits_for_root("g")
    assert reporter.reports.report("g", False, DEADLINE)
    assert reporter.reports.deadline == inf


def test_deletion_does_not_tell_watches_of_a_member_of_the_next_epoch():
    reporter = reporter_with_a_watch()
    reporter.merge(GroupRegister("g", 3), a_record("g", "b", 2, epoch=3))
    reporter.report(ROOT)
    assert [(change.member, change.record) for change in reporter.reports.changes] == [("a", None)]


def test_change_of_a_transient_member_names_the_first_snapshot_without_it():
    reporter = reporter_with_a_watch()
    reporter.merge(record := a_record("g", "b", 2))
    reporter.merge(a_record("g", "b", 2, clock=2, capabilities=None))
    reporter.report("g")
    joined, *absences = reporter.reports.changes
    assert (joined.record, joined.outdated_at) == (record, reporter.state.version)
    assert {(absence.record, absence.outdated_at) for absence in absences} == {(None, inf)}
