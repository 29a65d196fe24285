"""Publishes the latest reported view of each group that the application follows."""

from dataclasses import dataclass
from typing import NamedTuple
from weakref import WeakValueDictionary

from gossipgroups.process.futures import Future
from gossipgroups.protocol.convergence.reports import EventReporter
from gossipgroups.protocol.convergence.view_reports import ViewReport
from gossipgroups.protocol.ids import NodeId
from gossipgroups.runtime.calls import ResultCall


class Version(NamedTuple):
    """A report, and a future that completes when a newer one replaces it."""

    report: ViewReport
    replaced: Future[None]


class ViewFeed:
    """The latest version of one group, shared by all readers. Keeping no backlog coalesces changes."""

    def __init__(self, report: ViewReport) -> None:
        self.latest: Version = Version(report, Future())

    def publish(self, report: ViewReport) -> None:
        """Replace the latest version and wake the readers."""
        previous, self.latest = self.latest, Version(report, Future())
        previous.replaced.set_result(None)


@dataclass(eq=False, slots=True)
class FollowGroup(ResultCall[tuple[Version, ViewFeed]]):
    """Return a group's current view and the feed of its later views."""

    group: str


class ViewFeeds:
    """The feeds of one node. A feed lives as long as a reader refers to it, so readers need no closing."""

    def __init__(self, reports: EventReporter) -> None:
        self._reports = reports
        self._feeds: WeakValueDictionary[str, ViewFeed] = WeakValueDictionary()
        reports.views.followed = self._feeds
        self._busy: frozenset[NodeId] = frozenset()
        self._moves = reports.views.moves
        self._may_be_outdated = False
        """Whether a feed may not show `_busy` or the latest addresses yet."""

    def follow(self, call: FollowGroup) -> None:
        """Add a reader. Call `publish` first, because an unpublished report predates the current view."""
        self._reports.views.release(call.group)  # so does a held one
        self.publish(self._busy)
        current = self._reports.current(call.group)._replace(busy=self._busy)
        feed = self._feeds.setdefault(call.group, ViewFeed(current))
        call.result.set_result((Version(current, feed.latest.replaced), feed))

    def publish(self, busy: frozenset[NodeId]) -> None:
        """Publish the reports since the last call, and any change of the busy nodes or of an address."""
        views = self._reports.views
        self._may_be_outdated |= (busy, views.moves) != (self._busy, self._moves)
        self._busy, self._moves = busy, views.moves
        while views.unpublished:
            group, report = views.unpublished.popitem()
            if (feed := self._feeds.get(group)) is not None:
                feed.publish(self._updated(report))
        if self._may_be_outdated:
            self._may_be_outdated = False
            for group, feed in list(self._feeds.items()):
                report = self._updated(old := feed.latest.report)
                if (report.busy, report.addresses) == (old.busy, old.addresses):
                    continue
                if group in self._reports.pending:  # a new reader may already have a newer view than the feed
                    self._may_be_outdated = True
                else:
                    feed.publish(report)

    def _updated(self, report: ViewReport) -> ViewReport:
        return self._reports.with_addresses(report._replace(busy=self._busy))
