"""A watch begins with a snapshot that is ahead of the reports, and still ends up with the reported view."""

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from gossipgroups.api.callbacks.dispatcher import Dispatcher
from gossipgroups.events import GroupEvent, MemberCapabilitiesUpdated, MemberJoinedGroup, MemberLeftGroup
from gossipgroups.protocol.registers import GroupRegister, encode_capabilities
from gossipgroups.protocol.snapshot import Snapshot
from gossipgroups.protocol.status import Status
from gossipgroups.protocol.wire.messages import ROOT
from tests.support.nodes import a_node, a_record
from tests.support.reporter import GROUP, NODES, Reporter


class Observer:
    """A node's reports and watches of one member, whose capabilities are its node and a load."""

    def __init__(self, kinds=(GroupEvent,)):
        self.reporter, self.dispatcher, self.kinds = Reporter(*NODES, GROUP), Dispatcher(), kinds
        self.reporter.reports.changes = self.changes = []
        self.clock, self.epoch, self.incarnation, self.logs = 0, 1, 0, []

    def snapshot(self):
        self.reporter.state.changed_groups.add("g")
        return Snapshot().next(self.reporter.state, 0, len(self.changes))

    def play(self, *steps):
        for step in steps:
            first = len(self.changes)
            match step:
                case "watch":
                    members = {} if GroupEvent in self.kinds else self.snapshot().members("g")
                    self.logs.append([MemberJoinedGroup("g", False, *item) for item in members.items()])
                    for kind in self.kinds:
                        self.dispatcher.watches.begin(kind, "g", self.logs[-1].append, self.snapshot)
                case "recreate":
                    self.epoch += 2
                    self.reporter.merge(GroupRegister("g", self.epoch))
                case "fail" | "recover":
                    self.incarnation += 1
                    status = Status.DEAD if step == "fail" else Status.ALIVE
                    self.reporter.merge(a_node(1, self.incarnation, status))
                case "report" | "report root":
                    self.reporter.report(ROOT)
                    self.events = self.reporter.report("g") if step == "report" else []
                case (node, load):
                    self.clock += 1
                    value = None if load is None else encode_capabilities([node, load])
                    record = a_record("g", "m", node, clock=self.clock, epoch=self.epoch, capabilities=value)
                    self.reporter.merge(record)
            self.dispatcher.deliver(self.changes[first:], first)
            self.dispatcher.run()
        return self


WRITES = st.tuples(st.integers(1, 2), st.sampled_from([0, 1, None]))
STEPS = st.lists(
    WRITES | st.sampled_from(["watch", "report", "report root", "recreate", "fail", "recover"]), max_size=20
)


@pytest.mark.long
@settings(max_examples=300)
@given(STEPS, st.booleans())
@example([(1, 0), "report", (1, 1), "watch", (1, 0)], False)
@example([(1, 0), "watch", (1, 1), "report", (1, 0)], False)
@example([(1, 0), "report", (2, 0), "watch", (1, 0)], True)
@example([(1, 0), "report", (2, 0), "watch", (1, 0), (1, 1)], True)
@example([(1, 0), "report", "fail", "watch", "recover"], True)
@example([(1, 0), "report", "recreate", (1, 0), "report root", "watch", (1, None)], True)
def test_events_lead_from_any_snapshot_to_the_view(steps, is_pair):
    observer = Observer((MemberJoinedGroup, MemberLeftGroup) if is_pair else (GroupEvent,))
    expected = observer.play(*steps, "report").snapshot().members("g").get("m", [])
    for log in observer.logs:
        known = []
        for event in log:
            assert isinstance(event, MemberJoinedGroup) == (not known), log
            if isinstance(event, MemberCapabilitiesUpdated):
                assert event.capabilities == [known[0], 1 - known[1]], log
            assert getattr(event, "reason", None) != "unknown", log
            known = getattr(event, "capabilities", [])
        assert known[:1] == expected[:1] if is_pair else known == expected


def test_restart_before_the_watch_is_not_repeated():
    (log,) = Observer().play((1, 0), "report", (2, 0), "watch", "report").logs
    assert [event.capabilities for event in log] == [[2, 0]]


def test_stream_reports_the_leave_of_a_visible_predecessor_that_is_believed_alive():
    events = Observer().play((1, 0), (2, 0), "report").events
    assert [getattr(event, "capabilities", "left") for event in events] == [[1, 0], "left", [2, 0]]


@pytest.mark.long
@settings(max_examples=300)
@given(st.lists(st.sampled_from(["watch", "report", "move", "restart", "leave"]), max_size=12))
@example(["move", "leave", "watch"])
@example(["move", "leave", "move", "watch", "leave", "move"])
@example(["move", "leave", "watch", "move", "leave"])
def test_watch_never_goes_back_and_knows_every_reason(steps):
    observer, run, is_member, first_runs = Observer(), 0, False, []
    for step in steps:
        if step in ("move", "leave") and is_member:
            is_member = False
            observer.play((run, None))
        if step in ("move", "restart"):
            run, is_member = run + 1, True
            observer.reporter.merge(a_node(run))
            observer.play((run, run))
            if step == "restart" and run > 1:  # the successor's record may arrive before the death
                observer.reporter.merge(a_node(run - 1, 0, Status.DEAD))
        elif step in ("watch", "report"):
            first_runs += [run + (not is_member)] if step == "watch" else []
            observer.play(step)
    for first_run, log in zip(first_runs, observer.play("report").logs, strict=True):
        assert all(event.capabilities[1] >= first_run for event in log if hasattr(event, "capabilities")), log
        assert all(getattr(event, "reason", None) != "unknown" for event in log), log


def test_watch_reports_a_member_that_came_and_went_after_an_earlier_holder():
    (log,) = Observer().play((1, 0), (1, None), "watch", (2, 1), (2, None), "report").logs
    assert [getattr(event, "capabilities", "left") for event in log] == [[2, 1], "left"]


def test_watch_gets_no_leave_from_the_end_of_an_earlier_epoch():
    (log,) = Observer().play("report", "recreate", (1, 1), "watch", "report").logs
    assert [type(event) for event in log] == [MemberJoinedGroup]


def test_watch_that_began_with_a_rival_knows_why_it_left():
    observer = Observer().play((1, 0), "report", (2, 0), "watch")
    observer.reporter.merge(a_node(2, 0, Status.DEAD))
    (log,) = observer.play((1, 1), "report").logs
    assert [getattr(event, "reason", None) for event in log] == [None, "failed", None]


def test_watch_gets_no_earlier_holder_if_its_first_loses_to_a_rival():
    observer = Observer()
    observer.reporter.merge(a_node(3))
    observer.play((1, 0), (1, None), (2, 0), "watch").clock -= 1  # so that the joins are concurrent
    (log,) = observer.play((3, 0), "report").logs
    assert [getattr(event, "capabilities", "left") for event in log] == [[2, 0], "left", [3, 0]]


def test_watch_that_catches_up_gets_the_leave_of_a_restarted_member_first():
    observer = Observer((MemberLeftGroup,)).play((1, 0), "report", "watch")
    observer.reporter.merge(a_record("g", "m", 2, clock=2))
    changes = observer.dispatcher.watches.catch_up(observer.snapshot)
    assert [change.record is None for _, change in changes] == [True, False]


def test_watch_that_catches_up_gets_a_local_update_that_is_not_yet_written():
    observer = Observer().play((0, 0), "report", "watch")
    state, watches = observer.reporter.state, observer.dispatcher.watches
    state.memberships.written(state.views["g"]["m"])
    state.memberships.update("g", "m", encode_capabilities([0, 1]))
    ((watch, change),) = watches.catch_up(observer.snapshot)
    watch.backlog.append(change)
    assert watch.take().capabilities == [0, 1]


@pytest.mark.parametrize("is_join_reported", [False, True])
def test_watch_that_begins_with_an_unwritten_update_does_not_go_back(is_join_reported):
    observer = Observer().play((0, 0), *["report"] * is_join_reported)
    state = observer.reporter.state
    state.memberships.written(state.views["g"]["m"])
    state.memberships.update("g", "m", encode_capabilities([0, 1]))
    (log,) = observer.play("watch", "report", (0, 1), "report").logs
    assert [event.capabilities for event in log] == [[0, 1]]


def test_changes_are_queued_only_while_their_group_has_a_watch():
    observer = Observer().play((1, 0), "report")
    (change,), watches = observer.changes, observer.dispatcher.watches
    watches.begin(GroupEvent, "g", print, observer.snapshot)
    assert watches.wants(change)
    watches.remove(GroupEvent, "g", print)
    assert not watches.wants(change)
