"""Makes events: the differences between the view that was reported last and the one that is reported now.

For each group, all events so far add up to the view that was reported last. Each report is later than the one
before. A change that has not settled by its deadline is reported with `converged=False`. The creation of a
group is reported before its members, and its deletion after they are gone.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from heapq import heappop, heappush
from itertools import count, groupby
from math import inf
from operator import itemgetter

from gossipgroups.config import Config
from gossipgroups.events import (
    Event,
    GroupCreated,
    GroupDeleted,
    MemberCapabilitiesUpdated,
    MemberLeftGroup,
    Reason,
)
from gossipgroups.protocol.groups.epochs import epoch_of, exists
from gossipgroups.protocol.groups.view import capabilities_of, joined
from gossipgroups.protocol.registers import MAX_COUNTER, PresenceRegister
from gossipgroups.protocol.state import State
from gossipgroups.protocol.stats import ConvergenceTimes
from gossipgroups.protocol.status import Status
from gossipgroups.protocol.wire.messages import ROOT, Scope


class Reports:
    """What one node has reported to its application about groups."""

    def __init__(self, state: State, config: Config) -> None:
        self._me = state.me
        self._replica = state.replica
        self._views = state.views
        self._memberships = state.memberships
        self._unreported_groups = state.unreported_groups
        self._deadline = config.convergence_deadline
        self._epochs: dict[str, int] = {}
        """The epoch of each group that was reported last."""
        self._reported: dict[str, dict[str, PresenceRegister]] = {}
        """The view of each group that was reported last."""
        self._since: dict[Scope, float] = {}
        """The scopes with changes that are not reported yet, and since when."""
        self._queue: list[tuple[float, int, Scope]] = []
        """The same as a heap. Entries of scopes that were reported are outdated, and removed at its top."""
        self._number = count()
        self._timed_out: set[Scope] = set()
        """Scopes that were reported at their deadline and have not converged since."""
        self._timed_out_epochs: set[str] = set()
        """Groups whose creation or deletion was part of such a report of the root."""
        self._touched: dict[str, dict[str, None]] = {}
        """Members in which a view may differ from the one reported last."""
        self._shown: dict[str, dict[str, PresenceRegister]] = {}
        """Members that the application may have seen before they were reported."""
        self._hidden: dict[str, dict[str, Reason]] = {}
        """Reported members that the application may have seen missing, and why they were."""
        self.events: list[Event] = []
        self.times: ConvergenceTimes = ConvergenceTimes()

    def changed(self, scope: Scope, now: float) -> None:
        """Note that a scope differs from what was reported. Its deadline begins now."""
        if scope not in self._since:
            self._wait(scope, now)

    def shown(self, group: str, members: Iterable[str]) -> None:
        """Note that these members of a group have changed, and that the application may see it in a snapshot.

        It may see a member that is gone again before it was reported. Such a member is reported to have
        joined and left, both not converged. Otherwise an application that has seen it would keep it for ever.
        In the same way, a reported member that was missing for a while is reported to have left and joined.
        """
        view, reported = self._views[group], self.reported(group)
        touched = self._touched.setdefault(group, {})
        for member in members:
            touched[member] = None
            if member in view and member not in reported:
                self._shown.setdefault(group, {})[member] = view[member]
            elif member in reported and member not in view:
                self._hidden.setdefault(group, {}).setdefault(member, self._reason(reported[member]))

    @property
    def pending(self) -> Collection[Scope]:
        """The scopes with changes that are not reported yet."""
        return self._since.keys()

    def scopes_for(self, group: str | None, now: float, *, reopen: bool) -> set[Scope]:
        """Return the scopes that must converge for a group, or for everything if `group` is `None`.

        With `reopen`, scopes that have already missed a deadline become pending again, with a new one.
        """
        scopes: set[Scope]
        if group is None:
            scopes = {*self._since, *self._timed_out}
        else:
            scopes = {group} if group in self._since or group in self._timed_out else set()
            if group in self._timed_out_epochs:
                scopes.add(ROOT)
        if not reopen:
            return {scope for scope in scopes if scope in self._since and group in (None, scope)}
        for scope in sorted(scopes, key=str):
            self.changed(scope, now)
        return scopes

    def changed_at(self, scope: Scope) -> float | None:
        """When a scope began to differ from what was reported; `None` if it does not differ."""
        return self._since.get(scope)

    def waits_for_root(self, scope: Scope) -> bool:
        """Whether a scope is a group whose creation is not reported yet. Its members are reported after it.

        Until then its scope must stay open, because other nodes may be live by then, and must hold the view
        too.
        """
        register = self._replica.groups.get(scope) if isinstance(scope, str) else None
        return (
            register is not None
            and exists(register.epoch)
            and self._epochs.get(register.group) != register.epoch
        )

    def is_deleted(self, scope: Scope) -> bool:
        """Whether a scope is a group that does not exist."""
        return isinstance(scope, str) and not exists(epoch_of(self._replica, scope))

    def overdue(self, now: float) -> list[Scope]:
        """The scopes whose deadline has passed, the root first."""
        if now < self.deadline:
            return []
        late: dict[Scope, tuple[float, int, Scope]] = {}
        while self.deadline <= now:
            entry = heappop(self._queue)
            late[entry[2]] = entry
        for entry in late.values():
            heappush(self._queue, entry)  # until they are reported
        return sorted(late, key=lambda scope: (isinstance(scope, str), scope))

    @property
    def deadline(self) -> float:
        """When the first deadline passes; infinity if there is none."""
        while self._queue:
            since, _, scope = self._queue[0]
            if self._since.get(scope) == since:
                return since + self._deadline
            heappop(self._queue)
        return inf

    def report(self, scope: Scope, converged: bool) -> bool:
        """Make the events of a scope. Returns false if they must wait until the root is reported."""
        if not converged and self.waits_for_root(scope) and ROOT in self._since:
            self._wait(scope, self._since[ROOT])  # overdue again together with the root
            return False
        self._since.pop(scope, None)
        if converged:
            self._timed_out.discard(scope)
        else:
            self._timed_out.add(scope)
        if isinstance(scope, str):
            self._tell_members(scope, self._views[scope], converged)
        elif scope == ROOT:
            self._tell_groups(converged)
        return True

    def reported(self, group: str) -> Mapping[str, PresenceRegister]:
        """The view of a group that was reported last."""
        return self._reported.get(group, {})

    def forget(self, group: str) -> None:
        """Drop a group that the replica has dropped. Its end is reported now, if it was not before."""
        if exists(self._epochs.get(group, 0)):
            self._tell_members(group, {}, converged=False)
            self.events.append(GroupDeleted(group, converged=False))
        self._tell_missed(group, MAX_COUNTER + 1)
        self._epochs.pop(group, None)
        self._unreported_groups.pop(group, None)
        self._since.pop(group, None)
        self._timed_out.discard(group)
        self._timed_out_epochs.discard(group)
        self._touched.pop(group, None)
        self._shown.pop(group, None)
        self._hidden.pop(group, None)

    def _wait(self, scope: Scope, since: float) -> None:
        """Let a scope wait for its report since this time."""
        self._since[scope] = since
        heappush(self._queue, (since, next(self._number), scope))

    def _tell_groups(self, converged: bool) -> None:
        groups = list(self._unreported_groups)
        self._unreported_groups.clear()
        if converged:
            self._timed_out_epochs.clear()
        else:
            self._timed_out_epochs.update(groups)
        for group in groups:
            epoch, before = epoch_of(self._replica, group), self._epochs.get(group, 0)
            if epoch == before:
                continue
            if exists(before):
                self._tell_members(group, {}, converged)
                self.events.append(GroupDeleted(group, converged))
            self._tell_missed(group, epoch)
            if exists(epoch):
                self.events.append(GroupCreated(group, converged))
            self._epochs[group] = epoch

    def _tell_missed(self, group: str, epoch: int) -> None:
        """Report earlier epochs of a group that ended unreported, if their members were shown."""
        shown = self._shown.get(group, {})
        missed = sorted((each.epoch, member) for member, each in shown.items() if each.epoch < epoch)
        for _, members in groupby(missed, itemgetter(0)):
            self.events.append(GroupCreated(group, converged=False))
            for _, member in members:
                self._tell_passing(shown.pop(member))
            self.events.append(GroupDeleted(group, converged=False))

    def _tell_passing(self, presence: PresenceRegister) -> None:
        """Report a member that has come and gone before it was reported."""
        group, member = presence.group, presence.member
        self._tell_join(presence, converged=False)
        self.events.append(MemberLeftGroup(group, False, member, self._reason(presence)))

    def _tell_join(self, presence: PresenceRegister, converged: bool) -> None:
        node = self._replica.nodes.get(presence.node_id)
        self.events.append(joined(presence, node, converged=converged))

    def _tell_members(self, group: str, view: Mapping[str, PresenceRegister], converged: bool) -> None:
        before = self._reported.get(group, {})
        touched = self._touched.pop(group, {})
        epoch = self._epochs.get(group, 0)
        hidden = self._hidden.pop(group, {})
        for member, presence in sorted(self._shown.pop(group, {}).items()):
            if presence.epoch > epoch:
                self._shown.setdefault(group, {})[member] = presence  # its group is not reported yet
            elif member not in before and member not in view and presence.epoch == epoch:
                self._tell_passing(presence)
        # If either is empty, all members of the other differ.
        differing = touched if before and view else {**before, **view}
        for member in sorted({*differing, *hidden}):
            old, new = before.get(member), view.get(member)
            if old is not None and new is not None and member in hidden:
                self.events.append(MemberLeftGroup(group, False, member, hidden[member]))
                self._tell_join(new, converged)
                continue
            if old is new:
                continue
            if old is not None and new is not None and old.node_id == new.node_id and old.epoch == new.epoch:
                if old.capabilities != new.capabilities:
                    self.events.append(
                        MemberCapabilitiesUpdated(group, converged, member, capabilities_of(new))
                    )
                continue
            if old is not None:
                self.events.append(MemberLeftGroup(group, converged, member, self._reason(old)))
            if new is not None:
                self._tell_join(new, converged)
        for member in differing:
            if member in view:
                before[member] = view[member]
            else:
                before.pop(member, None)
        if before:
            self._reported[group] = before
        else:
            self._reported.pop(group, None)

    def _reason(self, presence: PresenceRegister) -> Reason:
        """Why a reported member is gone."""
        group = self._replica.groups.get(presence.group)
        if group is None or group.epoch != presence.epoch:
            return "deleted"
        held = self._replica.presences.get(presence.group, {}).get(presence.member)
        if held is not None and held.capabilities is None:
            return "left"
        if presence.node_id == self._me and self._memberships.is_contested(presence.group, presence.member):
            return "replaced"
        # Another node has taken the id over. From a node that answers, it can do so only after a leave.
        node = self._replica.nodes.get(presence.node_id)
        return "left" if node is not None and node.status in (Status.ALIVE, Status.LEFT) else "failed"
