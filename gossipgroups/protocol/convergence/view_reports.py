"""Debounces `views()` during a correlated failure, so that machines that are lost together leave in one view.

Convergence does not wait for suspects, so the first death is reported while the other lost nodes are still
suspects. All of them are suspects by then, because they cannot acknowledge the view. That view is *held*, and
later reports replace it, until those suspects have died or refuted, or `HOLD_PERIODS` have passed.

A busy process does not count as silent, nor does a node that has recently refuted a suspicion.

Only whole views are held. Events, operations, snapshots and jobs proceed, and peers see no difference.
"""

from collections.abc import Container, Mapping
from math import inf
from typing import NamedTuple

from gossipgroups.protocol.ids import Address, NodeId
from gossipgroups.protocol.registers import MembershipRegister, NodeRegister
from gossipgroups.protocol.status import Status
from gossipgroups.protocol.swim.live import LiveSet

HOLD_PERIODS = 5
"""The longest hold, in probe periods. A suspect whose confirmers were lost too dies about three later."""
MIN_SILENT_NODES = 3
"""Silent nodes of one group that start a hold. Two may be a single failure and an unrelated suspect."""
REFUTATION_MEMORY = 120.0
"""Seconds after a refutation in which a node's silence is no sign of a common cause, as its link may flap."""


class ViewReport(NamedTuple):
    """A copy of a group's view, and whether it had converged."""

    records: Mapping[str, MembershipRegister]
    converged: bool
    busy: frozenset[NodeId] = frozenset()
    """The busy nodes, which the publisher adds."""
    addresses: Mapping[NodeId, Address] = {}
    """Those of the records' nodes."""


class _Hold(NamedTuple):
    report: ViewReport
    suspects: set[NodeId]
    """The silent nodes that still have members in the report."""
    until: float


class ViewReports:
    """The views that the application has not received yet. Times are in seconds on the node's clock."""

    def __init__(self, live: LiveSet, probe_period: float) -> None:
        self._live = live
        self._longest_hold = HOLD_PERIODS * probe_period
        self._holds: dict[str, _Hold] = {}
        self._refuted_at: dict[NodeId, float] = {}
        self.followed: Container[str] = ()
        """The groups for which the application wants whole views as well as events."""
        self.unpublished: dict[str, ViewReport] = {}
        """The latest report of each followed group that is due. Cleared by the caller."""
        self.moves = 0
        """How often a node has changed its address, which outdates reports without changing a group."""

    def node_changed(self, old: NodeRegister, new: NodeRegister, now: float) -> None:
        """Record a peer's refutation, if this change is one."""
        if old.status is not Status.ALIVE and new.status is not Status.DEAD:
            self._refuted_at[new.node_id] = now

    def forget(self, node_id: NodeId) -> None:
        """Release the state of a peer whose register was removed."""
        self._refuted_at.pop(node_id, None)

    def add(
        self, group: str, before: Mapping[str, MembershipRegister], report: ViewReport, now: float
    ) -> None:
        """Pass on or hold a group's report. `before` is the view of the previous one."""
        hold = self._holds.pop(group, None)
        if silent := self._live.suspects - self._live.busy:
            suspects = silent.intersection(record.node_id for record in report.records.values())
            if suspects and (hold or self._is_correlated(before, suspects, now)):
                self._holds[group] = _Hold(report, suspects, hold.until if hold else now + self._longest_hold)
                return
        self.unpublished[group] = report

    def release(self, group: str) -> None:
        """End a group's hold, if it has one."""
        if hold := self._holds.pop(group, None):
            self.unpublished[group] = hold.report

    def tick(self, now: float) -> None:
        """End the holds that have expired, or whose suspects have all shown that they are running."""
        for group, hold in list(self._holds.items()):
            if hold.until <= now or all(map(self._is_running, hold.suspects)):
                self.release(group)

    @property
    def deadline(self) -> float:
        """When the next hold expires, or infinity."""
        return min(hold.until for hold in self._holds.values()) if self._holds else inf

    def _is_running(self, node_id: NodeId) -> bool:
        live = self._live
        return node_id in live.busy or (node_id in live and node_id not in live.suspects)

    def _is_correlated(
        self, before: Mapping[str, MembershipRegister], suspects: set[NodeId], now: float
    ) -> bool:
        """Return whether a report removes a lost node, and enough reliable nodes fell silent with it."""
        lost = self._live.lost.intersection(record.node_id for record in before.values())
        since = now - REFUTATION_MEMORY
        reliable = sum(self._refuted_at.get(node_id, -inf) < since for node_id in lost | suspects)
        return bool(lost) and reliable >= MIN_SILENT_NODES
