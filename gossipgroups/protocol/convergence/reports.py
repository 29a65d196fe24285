"""Generates events by diffing each view against the one last reported.

Replaying a group's events yields its last reported view, and reports never go back in time. A change that
misses its deadline is reported with `converged=False`. A group's creation is reported before its members
join, and its deletion after they leave.

The deadline is `Config.convergence_deadline`. A scope that has missed it stays open, and `settle()` waits for
it with a new deadline.
"""

from collections.abc import Collection, Iterable, Mapping
from heapq import heappop, heappush
from itertools import count, groupby
from math import inf
from operator import attrgetter
from typing import NamedTuple

from gossipgroups.config import Config
from gossipgroups.events import (
    Event,
    GroupCreated,
    GroupDeleted,
    MemberCapabilitiesUpdated,
    MemberLeftGroup,
    Reason,
)
from gossipgroups.protocol.convergence.displaced import DisplacedMembers
from gossipgroups.protocol.convergence.scopes import epoch_scope, group_of_epoch, report_order
from gossipgroups.protocol.convergence.view_reports import ViewReport, ViewReports
from gossipgroups.protocol.groups.epochs import epoch_of, exists
from gossipgroups.protocol.groups.view import MemberChange, capabilities_of, joined
from gossipgroups.protocol.ids import CLAIM_GROUPS, NodeId
from gossipgroups.protocol.registers import MAX_COUNTER, MembershipRegister
from gossipgroups.protocol.state import State
from gossipgroups.protocol.stats import ConvergenceTimes
from gossipgroups.protocol.status import Status
from gossipgroups.protocol.wire.messages import ROOT, Scope


class _Loss(NamedTuple):
    """A member's last record on a node, and the first `State.version` without it."""

    record: MembershipRegister
    version: int
    was_voluntary: bool
    """Whether the member had evidently left that node, whatever happens to the node afterwards."""


class EventReporter:
    """Tracks the group state that has been reported to the application."""

    def __init__(self, state: State, config: Config) -> None:
        self._state = state
        self._me = state.me
        self._replica = state.replica
        self._views = state.views
        self._memberships = state.memberships
        self._unreported_groups = state.unreported_groups
        self._displaced = DisplacedMembers(state)
        self._deadline = config.convergence_deadline
        self._epochs: dict[str, int] = {}
        """The last reported epoch of each group."""
        self._reported: dict[str, dict[str, MembershipRegister]] = {}
        """The last reported view of each group."""
        self._since: dict[Scope, float] = {}
        """The time of each scope's oldest unreported change."""
        self._queue: list[tuple[float, int, Scope]] = []
        """`_since` as a heap. Entries for reported scopes are removed lazily."""
        self._number = count()
        self._timed_out: set[Scope] = set()
        """Scopes that were reported at their deadline and have not converged since."""
        self._timed_out_epochs: set[str] = set()
        """Groups whose creation or deletion was reported at the root scope's deadline."""
        self._touched: dict[str, dict[str, bool]] = {}
        """Members that may have changed since the last report, and whether each has stayed on one node."""
        self._shown: dict[str, dict[str, MembershipRegister]] = {}
        """Members that the application may have seen before they were reported."""
        self._hidden: dict[str, dict[str, Reason]] = {}
        """Reported members that were absent from a snapshot, with the reason."""
        self._lost: dict[str, dict[str, dict[NodeId, _Loss]]] = {}
        """The nodes from which each member has vanished since the last report."""
        self.events: list[Event] = []
        self.changes: list[MemberChange] | None = None
        """The same reports for watches, once the caller has set a list. Cleared by the caller.

        A watch begins with a snapshot, which is ahead of the reports. These therefore include members that
        changed and then changed back, which produces no event.
        """
        self.views: ViewReports = ViewReports(state.live, config.probe_period)
        self.times: ConvergenceTimes = ConvergenceTimes()

    def changed(self, scope: Scope, now: float) -> None:
        """Record an unreported change, starting the scope's deadline unless it is already running."""
        if scope not in self._since:
            self._wait(scope, now)

    def mark_visible(self, group: str, members: Mapping[str, MembershipRegister | None]) -> None:
        """Record changes that the application can now observe in a snapshot, given the previous records.

        A member that disappears or restarts before being reported produces an unconverged join and leave,
        because an application that saw it would otherwise keep it forever. Likewise, a reported member that
        is temporarily absent produces a leave and a join, unless it is merely displaced.
        """
        view, reported = self._views[group], self.reported(group)
        touched = self._touched.setdefault(group, {})
        displaced = self._displaced.update(group, members, self._has_stayed)
        self._state.version += 1
        for member, old in members.items():
            has_stayed = old is not None and member in view and old.node_id == view[member].node_id
            touched[member] = has_stayed and touched.get(member, True)
            if old is not None and not has_stayed:
                self._note_loss(old, view.get(member))
            if member in view and member not in reported:
                shown = self._shown.setdefault(group, {})
                if member not in shown or not self._has_restarted(shown[member], view[member]):
                    shown[member] = view[member]
            elif member in reported and member not in view and member not in displaced:
                self._hidden.setdefault(group, {}).setdefault(member, self._reason(reported[member]))

    def _note_loss(self, old: MembershipRegister, new: MembershipRegister | None) -> None:
        lost, shown = self._lost.setdefault(old.group, {}), self._shown.get(old.group, {})
        lost.setdefault(old.member, {})[old.node_id] = _Loss(old, self._state.version, self._has_left(old))
        if old.member in shown and (new is None or self._has_restarted(old, new)):
            shown[old.member] = old  # a watch may have begun after the earlier holders had gone

    def _has_left(self, record: MembershipRegister) -> bool:
        """Return whether a record that has just vanished was given up by its own node."""
        stored = self._replica.records.get(record.group, {}).get(record.member)
        if stored is None:
            return False
        if stored.node_id == record.node_id:
            return stored.capabilities is None
        if not self._is_alive(stored.node_id):
            return False  # a predecessor's record has displaced it
        # Later writes may have overtaken the leave. No node takes an id from another that responds.
        return stored.capabilities is None or self._is_alive(record.node_id)

    def _is_alive(self, node_id: NodeId) -> bool:
        node = self._replica.nodes.get(node_id)
        return node is not None and node.status is Status.ALIVE

    @property
    def pending(self) -> Collection[Scope]:
        """The scopes with unreported changes."""
        return self._since.keys()

    def scopes_for(self, group: str | None, now: float, *, reopen: bool) -> set[Scope]:
        """Return the scopes that must converge for a group, or for everything if `group` is `None`.

        With `reopen`, scopes that have already missed a deadline become pending again, with a new one.
        """
        scopes: set[Scope]
        if group is None:
            scopes = {*self._since, *self._timed_out}
        else:
            own = (group, epoch_scope(group))
            scopes = {scope for scope in own if scope in self._since or scope in self._timed_out}
            if group in self._timed_out_epochs:
                scopes.add(ROOT)
        if not reopen:
            return {scope for scope in scopes if scope in self._since and group in (None, scope)}
        for scope in sorted(scopes, key=str):
            self.changed(scope, now)
        return scopes

    def separate_epochs(self, now: float) -> list[str]:
        """Move the unconverged creations and deletions from the root to epoch scopes. Return their groups."""
        groups = [*self._unreported_groups, *sorted(self._timed_out_epochs)]
        for group in groups if ROOT in self._since else self._unreported_groups:  # `settle` may be waiting
            self.changed(epoch_scope(group), self._since.get(ROOT, now))
        self._timed_out.update(map(epoch_scope, self._timed_out_epochs))
        self._unreported_groups.clear()
        self._timed_out_epochs.clear()
        return groups

    def changed_at(self, scope: Scope) -> float | None:
        """Return the time of a scope's oldest unreported change, or `None`."""
        return self._since.get(scope)

    def must_wait(self, scope: Scope) -> bool:
        """Return whether a scope must not be reported before its deadline, even if it has converged."""
        return self.waits_for_root(scope) or self._displaced.is_held_by_suspect(scope)

    def waits_for_root(self, scope: Scope) -> bool:
        """Return whether a scope is a group whose creation must still be reported before its members.

        The scope must stay open until then, because nodes that join meanwhile must also acknowledge the view.
        """
        register = self._replica.groups.get(scope) if isinstance(scope, str) else None
        return (
            register is not None
            and exists(register.epoch)
            and self._epochs.get(register.group) != register.epoch
        )

    def is_deleted(self, scope: Scope) -> bool:
        """Return whether a scope is a group that does not exist."""
        return isinstance(scope, str) and not exists(epoch_of(self._replica, scope))

    def overdue(self, now: float) -> list[Scope]:
        """Return the scopes whose deadline has passed, the root first."""
        if now < self.deadline:
            return []
        late: dict[Scope, tuple[float, int, Scope]] = {}
        while self.deadline <= now:
            since, number, scope = heappop(self._queue)
            late[scope] = since, number, scope
        for entry in late.values():
            heappush(self._queue, entry)  # until they are reported
        return sorted(late, key=report_order)

    @property
    def deadline(self) -> float:
        """The earliest convergence deadline, or infinity."""
        return self.unreported_since + self._deadline

    @property
    def unreported_since(self) -> float:
        """The time of the oldest unreported change, or infinity."""
        while self._queue:
            since, _, scope = self._queue[0]
            if self._since.get(scope) == since:
                return since
            heappop(self._queue)
        return inf

    def report(self, scope: Scope, converged: bool, now: float) -> bool:
        """Emit a scope's events. Return false if they must wait for the report of the group's creation."""
        if not converged and isinstance(scope, str) and self.waits_for_root(scope):
            since = self._since.get(epoch_scope(scope), self._since.get(ROOT))
            if since is not None:
                self._wait(scope, since)  # adopt the creation's deadline
                return False
        self._since.pop(scope, None)
        if converged:
            self._timed_out.discard(scope)
        else:
            self._timed_out.add(scope)
        if group := group_of_epoch(scope):
            self._emit_group(group, converged)
        elif isinstance(scope, str):
            if scope in self.views.followed:
                report = self.with_addresses(ViewReport(self._views.copy(scope), converged))
                self.views.add(scope, self.reported(scope), report, now)
            self._emit_members(scope, self._views[scope], converged)
            self._lost.pop(scope, None)
        elif scope == ROOT:
            self._emit_groups(converged)
        return True

    def reported(self, group: str) -> Mapping[str, MembershipRegister]:
        """Return a group's last reported view."""
        return self._reported.get(group, {})

    def current(self, group: str) -> ViewReport:
        """Return a group's view, which may not have been reported yet."""
        records = self._state.with_displaced(group)
        return self.with_addresses(
            ViewReport(records, group not in self._since and group not in self._timed_out)
        )

    def with_addresses(self, report: ViewReport) -> ViewReport:
        """Return a report with the latest addresses. A node that has been forgotten keeps its last one."""
        nodes, node_ids = (
            self._replica.nodes,
            report.addresses or {record.node_id for record in report.records.values()},
        )
        latest = {node_id: nodes[node_id].address for node_id in node_ids if node_id in nodes}
        return report._replace(addresses={**report.addresses, **latest})

    def forget(self, group: str) -> None:
        """Stop tracking a group that left the replica, first reporting its deletion if necessary."""
        self.views.release(group)
        if group in self.views.followed:
            self.views.unpublished[group] = ViewReport({}, converged=not exists(self._epochs.get(group, 0)))
        if exists(self._epochs.get(group, 0)):
            self._emit_members(group, {}, converged=False)
            self.events.append(GroupDeleted(group, converged=False))
        self._emit_missed_epochs(group, MAX_COUNTER + 1)
        self._epochs.pop(group, None)
        self._unreported_groups.pop(group, None)
        for scope in (group, epoch_scope(group)):
            self._since.pop(scope, None)
            self._timed_out.discard(scope)
        self._timed_out_epochs.discard(group)
        self._touched.pop(group, None)
        self._shown.pop(group, None)
        self._lost.pop(group, None)
        self._displaced.clear(group)

    def _has_stayed(self, group: str) -> bool:
        """Return whether a reported local member has never left, so that the group was never empty."""
        reported = self.reported(group)
        for member, membership in self._memberships.items(group):
            record = reported.get(member)
            if record and record.node_id == self._me and record.clock >= membership.joined_at:
                return True
        return False

    def _has_restarted(self, old: MembershipRegister, new: MembershipRegister) -> bool:
        """Return whether a member's process was succeeded by another, rather than outdone by a live rival."""
        if old.node_id == new.node_id or old.epoch != new.epoch:
            return False
        node = self._replica.nodes.get(old.node_id)
        if node is None or node.status is not Status.ALIVE:
            return True
        # A successor has seen the old record, and may find its node dead before this node does.
        return new.clock > old.clock and old.node_id != self._me

    def _wait(self, scope: Scope, since: float) -> None:
        self._since[scope] = since
        heappush(self._queue, (since, next(self._number), scope))

    def _emit_groups(self, converged: bool) -> None:
        groups = list(self._unreported_groups)
        self._unreported_groups.clear()
        if converged:
            self._timed_out_epochs.clear()
        else:
            self._timed_out_epochs.update(groups)
        for group in groups:
            self._emit_group(group, converged)

    def _emit_group(self, group: str, converged: bool) -> None:
        epoch, before = epoch_of(self._replica, group), self._epochs.get(group, 0)
        if epoch == before:
            return
        if exists(epoch) and self._has_stayed(group):
            self._epochs[group] = epoch  # the deletion never observed this node's member
            return
        if exists(before):
            self._emit_members(group, {}, converged)
            self.events.append(GroupDeleted(group, converged))
        self._emit_missed_epochs(group, epoch)
        if exists(epoch):
            self.events.append(GroupCreated(group, converged))
        self._epochs[group] = epoch

    def _emit_missed_epochs(self, group: str, epoch: int) -> None:
        """Report a group's earlier, unreported epochs if their members were visible in a snapshot."""
        shown = self._shown.get(group, {})
        missed = [record for record in shown.values() if record.epoch < epoch]
        missed.sort(key=attrgetter("epoch", "member"))
        for _, records in groupby(missed, attrgetter("epoch")):
            self.events.append(GroupCreated(group, converged=False))
            for record in records:
                self._emit_transient(shown.pop(record.member))
            self.events.append(GroupDeleted(group, converged=False))

    def _emit_transient(self, record: MembershipRegister) -> None:
        """Emit a join and a leave for a member that disappeared before it was reported."""
        self._emit_join(record, converged=False)
        self._emit_leave(record, False, self._reason(record))

    def _emit_join(self, record: MembershipRegister, converged: bool) -> None:
        node = self._replica.nodes.get(record.node_id)
        self.events.append(joined(record, node, converged=converged))
        self._add_change(MemberChange(record.group, record.member, record, node, converged), record)

    def _emit_leave(self, record: MembershipRegister, converged: bool, reason: Reason) -> None:
        self.events.append(MemberLeftGroup(record.group, converged, record.member, reason))
        self._add_change(
            MemberChange(record.group, record.member, None, None, converged, {record.node_id: reason}), record
        )

    def _emit_update(
        self, old: MembershipRegister, new: MembershipRegister, converged: bool, *, has_stayed: bool
    ) -> None:
        group, member, node = new.group, new.member, self._replica.nodes.get(new.node_id)
        if old.capabilities != new.capabilities:
            self.events.append(MemberCapabilitiesUpdated(group, converged, member, capabilities_of(new)))
        self._add_change(MemberChange(group, member, new, node, converged, is_update=has_stayed))

    def _add_change(self, change: MemberChange, about: MembershipRegister | None = None) -> None:
        if self.changes is None or change.group in CLAIM_GROUPS:
            return
        if change.record is about is None and change.member in self._views[change.group]:
            return  # it belongs to the group's next epoch
        if losses := self._lost.get(change.group, {}).get(change.member):
            reasons = {node_id: self._reason(loss.record) for node_id, loss in losses.items()}
            change = change._replace(reasons={**reasons, **change.reasons})
            is_current = change.record is self._views[change.group].get(change.member)
            if not is_current and about is not None and about.node_id in losses:
                change = change._replace(outdated_at=losses[about.node_id].version)
        self.changes.append(change)

    def _emit_members(self, group: str, view: Mapping[str, MembershipRegister], converged: bool) -> None:
        """Emit the differences between a group's last reported view and `view`, which replaces it."""
        before = self._reported.get(group, {})
        touched = self._touched.pop(group, {})
        hidden = self._hidden.pop(group, {})
        self._displaced.clear(group)
        if group in self._shown:
            self._emit_transients(group, view)
        # If either is empty, all members of the other differ.
        differing = touched if before and view else {**before, **view}
        for member in sorted({*differing, *touched, *hidden}):
            old, new = before.get(member), view.get(member)
            if old is None and new is None:
                # It came and went, which only a watch that began meanwhile needs to know.
                self._add_change(MemberChange(group, member, None))
            elif old is not None and new is not None and member in hidden:
                # An application that saw a snapshot without it would otherwise never learn of its return.
                self._emit_leave(old, False, hidden[member])
                self._emit_join(new, converged)
            elif old is not None and new is not None and old.node_id == new.node_id:
                self._emit_update(old, new, converged, has_stayed=touched.get(member, False))
            else:
                if old is not None:
                    self._emit_leave(old, converged, self._reason(old))
                if new is not None:
                    self._emit_join(new, converged)
        self._store_reported(group, view, differing)

    def _emit_transients(self, group: str, view: Mapping[str, MembershipRegister]) -> None:
        """Emit the members that a snapshot has shown, but that left or restarted before their report."""
        reported, epoch = self.reported(group), self._epochs.get(group, 0)
        for member, record in sorted(self._shown.pop(group).items()):
            if record.epoch > epoch:
                self._shown.setdefault(group, {})[member] = record  # its group is not reported yet
            elif member not in reported and (member not in view or self._has_restarted(record, view[member])):
                self._emit_transient(record)

    def _store_reported(
        self, group: str, view: Mapping[str, MembershipRegister], differing: Iterable[str]
    ) -> None:
        """Make `view` the last reported one. The cost depends on the changes, not on the group's size."""
        reported = self._reported.setdefault(group, {})
        for member in differing:
            if member in view:
                reported[member] = view[member]
            else:
                reported.pop(member, None)
        if not reported:
            del self._reported[group]

    def _reason(self, record: MembershipRegister) -> Reason:
        """Return the reason why a reported member left the view."""
        group = self._replica.groups.get(record.group)
        if group is None or group.epoch not in (record.epoch, self._epochs.get(record.group)):
            return "deleted"
        stored = self._replica.records.get(record.group, {}).get(record.member)
        if stored is not None and stored.capabilities is None:
            # Another node's leave may be a predecessor's, which a suspect has not yet been able to supersede.
            loss = self._lost.get(record.group, {}).get(record.member, {}).get(record.node_id)
            if stored.node_id == record.node_id or (loss is not None and loss.was_voluntary):
                return "left"
        if record.node_id == self._me and self._memberships.is_contested(record.group, record.member):
            return "replaced"
        # Another node took over the id. If the previous owner is responsive, it must have left first.
        node = self._replica.nodes.get(record.node_id)
        return "left" if node is not None and node.status in (Status.ALIVE, Status.LEFT) else "failed"
