"""Machines that are lost together leave in one view, and no other change waits."""

from math import inf

import pytest

from gossipgroups.events import MemberLeftGroup
from gossipgroups.protocol.convergence.view_reports import (
    HOLD_PERIODS,
    REFUTATION_MEMORY,
    ViewReport,
    ViewReports,
)
from gossipgroups.protocol.groups.rules import Join
from gossipgroups.protocol.node import Node
from gossipgroups.protocol.state import State
from gossipgroups.protocol.status import Status
from gossipgroups.protocol.wire.messages import ROOT
from gossipgroups.runtime.view_feed import FollowGroup, ViewFeeds
from tests.support.nodes import NOTHING, Wire, a_node, a_record, an_id
from tests.support.reporter import GROUP, Reporter

ALIVE, SUSPECT, DEAD = Status.ALIVE, Status.SUSPECT, Status.DEAD


class Observer:
    """The view reports of a node with seven peers. Peers 1 to 5 are members of a group."""

    def __init__(self) -> None:
        self.now = 0.0
        self.state = State(an_id(0), 1000.0)
        self.views = ViewReports(self.state.live, 1.0)
        for number in range(8):
            self.state.merge(a_node(number), 0.0)
        self._reported = self._view()

    def _view(self):
        return {str(n): a_record("g", str(n), n) for n in range(1, 6) if an_id(n) in self.state.live}

    def set(self, status: Status, *numbers: int, has_closed_port: bool = False) -> None:
        for number in numbers:
            old = self.state.replica.nodes[an_id(number)]
            new = old.become(status, old.incarnation + (status is ALIVE))
            if status is DEAD and not has_closed_port:
                self.state.live.lost.add(new.node_id)
            self.state.merge(new, self.now)
            self.views.node_changed(old, new, self.now)

    def report(self) -> str | None:
        before, self._reported = self._reported, self._view()
        self.views.add("g", before, ViewReport(self._reported, True), self.now)
        return self.published()

    def published(self) -> str | None:
        """Return the members of the view that is due, if there is one."""
        self.views.tick(self.now)
        report = self.views.unpublished.pop("g", None)
        return None if report is None else "".join(report.records)


@pytest.fixture
def holding() -> Observer:
    """An observer that suspects members 1 to 3, and holds the view without the first."""
    observer = Observer()
    observer.set(SUSPECT, 1, 2, 3)
    observer.set(DEAD, 1)
    assert observer.report() is None
    return observer


def test_hold_ends_with_the_report_of_the_last_suspect(holding: Observer) -> None:
    holding.set(DEAD, 2)
    assert holding.report() is None
    holding.set(DEAD, 3)
    assert holding.published() is None
    assert holding.report() == "45"
    assert holding.views.deadline == inf


def test_later_reports_do_not_extend_a_hold(holding: Observer) -> None:
    holding.now = HOLD_PERIODS - 0.1
    holding.set(SUSPECT, 4, 5)
    holding.set(DEAD, 2)
    assert holding.report() is None
    holding.now = holding.views.deadline
    assert (holding.now, holding.published()) == (HOLD_PERIODS, "345")


def test_hold_ends_when_the_suspects_refute_or_turn_out_to_be_busy(holding: Observer) -> None:
    holding.set(ALIVE, 2)
    assert holding.published() is None
    holding.state.live.busy = frozenset([an_id(3)])
    assert holding.published() == "2345"


@pytest.mark.parametrize("others", ["one", "busy", "flapping", "in other groups"])
def test_lost_machine_is_not_held_beside_unrelated_suspects(others: str) -> None:
    observer = Observer()
    suspects = {"one": (2,), "in other groups": (6, 7)}.get(others, (2, 3, 4))
    if others == "flapping":
        observer.set(SUSPECT, *suspects)
        observer.set(ALIVE, *suspects)
        observer.now += REFUTATION_MEMORY - 1
    if others == "busy":
        observer.state.live.busy = frozenset(map(an_id, suspects))
    observer.set(SUSPECT, 1, *suspects)
    observer.set(DEAD, 1)
    assert observer.report() == "2345"


def test_kill_and_other_changes_are_not_held_beside_a_lost_zone() -> None:
    observer = Observer()
    observer.set(SUSPECT, 1, 2, 3, 4)
    assert observer.report() == "12345"
    observer.set(DEAD, 1, has_closed_port=True)
    assert observer.report() == "2345"


def test_refutations_are_forgotten() -> None:
    observer = Observer()
    observer.set(SUSPECT, 1, 2, 3)
    observer.set(ALIVE, 1, 2, 3)
    observer.now += REFUTATION_MEMORY + 1
    observer.set(SUSPECT, 1, 2, 3)
    observer.set(DEAD, 1)
    assert observer.report() is None


def test_lost_node_is_forgotten_when_it_returns_or_expires() -> None:
    observer = Observer()
    observer.set(DEAD, 1, 2)
    observer.set(ALIVE, 1)
    assert observer.state.live.lost == {an_id(2)}
    observer.state.forget(observer.state.replica.nodes[an_id(2)])
    assert not observer.state.live.lost


def test_new_reader_ends_a_hold_because_its_first_view_may_be_newer() -> None:
    reporter = Reporter(*map(a_node, range(5)), GROUP, *(a_record("g", str(n), n) for n in range(1, 5)))
    reporter.report(ROOT)
    reporter.report("g")
    feeds, first, second = ViewFeeds(reporter.reports), FollowGroup("g"), FollowGroup("g")
    feeds.follow(first)
    _, feed = first.result.result()
    reporter.merge(a_node(1, 0, DEAD), a_node(2, 0, SUSPECT), a_node(3, 0, SUSPECT))
    reporter.state.live.lost.add(an_id(1))
    assert reporter.report("g") == [MemberLeftGroup("g", True, "1", "failed")]
    feeds.publish(frozenset())
    assert len(feed.latest.report.records) == 4
    reporter.merge(a_node(2, 0, DEAD))
    feeds.follow(second)
    version, _ = second.result.result()
    assert (len(feed.latest.report.records), len(version.report.records)) == (3, 2)
    reporter.reports.views.tick(HOLD_PERIODS)
    feeds.publish(frozenset())
    assert not version.replaced.done()


def lose_zone(seed: int) -> tuple[Wire, Node]:
    """Lose four of twelve members. Return a survivor that follows the group, after its first leave event."""
    wire = Wire(12, seed=seed)
    wire.run(0.5)
    for number, node in enumerate(wire.nodes):
        wire.submit(node, Join("g", f"m{number}", NOTHING, create=True))
    wire.run(0.5)
    survivor = wire.nodes[0]
    survivor.reports.views.followed = {"g"}
    for node in wire.nodes[8:]:
        wire.crash(node)
    assert wire.run_until(lambda: len(survivor.reports.reported("g")) < 12, 10)
    return wire, survivor


@pytest.mark.long
def test_lost_zone_leaves_in_one_view_without_delaying_events() -> None:
    first_batches, first_views = [], []
    for seed in range(6):
        wire, survivor = lose_zone(seed)
        leaves = [event for event in wire.events[survivor] if isinstance(event, MemberLeftGroup)]
        assert all(event.converged for event in leaves)
        first_batches.append(len(leaves))
        unpublished = survivor.reports.views.unpublished
        assert wire.run_until(unpublished.__len__, HOLD_PERIODS + 0.001)
        first_views.append(len(unpublished["g"].records))
    assert min(first_batches) < 4
    assert first_views.count(8) >= 5
