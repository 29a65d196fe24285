"""Restores the memberships that an expired lease ended, once the application renews the lease.

Applications join only once, so a single long pause would otherwise remove their members permanently. Between
the expiry and the renewal, a membership is *suspended*: peers have seen it leave, but the application can
still update or end it. This runs in the gossip loop, where expiry, renewal and operations have a defined
order.

An update of a suspended membership returns `False`, and the member returns with those capabilities. A renewal
creates a deleted group again. The application's first join afterwards takes the restored member's place.
"""

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import NamedTuple

from gossipgroups.errors import CoordinatorClosed
from gossipgroups.process.logs import is_worth_logging, logger
from gossipgroups.protocol.groups.memberships import Memberships
from gossipgroups.protocol.groups.rules import Join, Leave, LeaveAll, Settle, Update
from gossipgroups.protocol.ids import CLAIM_GROUPS
from gossipgroups.runtime.calls import Operation
from gossipgroups.runtime.handle import NodeHandle

_Key = tuple[str, str]
"""A group and a member id."""


class _Suspended(NamedTuple):
    join: Join
    """The command that restores the membership."""
    queued: Operation | None = None
    """The join that began it, if that was still queued at the expiry."""

    @property
    def was_refused(self) -> bool:
        return self.queued is not None and self.queued.applied.error is not None


class _Restored(NamedTuple):
    token: object
    """That of the application's original join."""
    operation: Operation


class Rejoiner:
    """Tracks the memberships to restore: all, unless `Settings.should_rejoin` selects their groups.

    `flush` brings the handle's snapshot up to date and returns the operations that are not applied yet.
    """

    def __init__(self, handle: NodeHandle, local: Memberships, flush: Callable[[], list[Operation]]) -> None:
        self._handle = handle
        self._local = local
        self._flush = flush
        self._suspended: dict[_Key, _Suspended] = {}
        self._restored: dict[_Key, _Restored] = {}
        """Memberships that were restored, and that the application has not joined or left since."""
        self._failures = 0
        """The restorations that have failed since the latest expiry."""

    def suspend(self) -> None:
        """Record the current memberships. Call this before the expired lease ends them."""
        should_rejoin = self._handle.settings.should_rejoin
        for (group, member), suspended in self._memberships().items():
            if should_rejoin is None or should_rejoin(group):
                self._suspended[group, member] = suspended
        self._restored.clear()
        self._failures = 0

    def resume(self) -> list[Operation]:
        """Return the joins to submit after a renewal."""
        joins = [suspended.join for suspended in self._suspended.values() if not suspended.was_refused]
        self._suspended.clear()
        return [self._restore(join) for join in joins]

    def intercept(self, operation: Operation) -> list[Operation]:
        """Account for an application's operation, and return the operations to submit in its place."""
        match operation.command:
            case Join() as join:
                return self._intercept_join(operation, join)
            case Update() as update:
                return [self._intercept_update(operation, update)]
            case Leave() as leave:
                return [self._intercept_leave(operation, leave)]
        return [operation]

    def _intercept_join(self, operation: Operation, join: Join) -> list[Operation]:
        """Let a join take a restored one's place, because the application cannot know which comes first."""
        key = join.group, join.member
        self._suspended.pop(key, None)
        if (restored := self._restored.pop(key, None)) is None:
            return [operation]
        self._flush()  # it completes `applied`
        if not restored.operation.applied.done():
            return [Operation(Leave(*key, own=True)), operation]
        if key not in self._local:  # the restoration failed, or the member has been removed since
            return [operation]
        # A leave would reach the application's watches, which might then join once more.
        self._local.assign(*key, join.token)
        return [replace(operation, command=Update(*key, join.capabilities))]

    def _intercept_update(self, operation: Operation, update: Update) -> Operation:
        key = update.group, update.member
        suspended = self._suspended.get(key)
        if suspended is None or suspended.was_refused:
            return operation
        join = replace(suspended.join, capabilities=update.capabilities)
        self._suspended[key] = suspended._replace(join=join)
        # There is nothing to write yet, but operations must still be applied in order.
        stand_in = Operation(Settle(update.group), applied=operation.applied)
        stand_in.converged.call_when_done(partial(_report_unconverged, stand_in, operation))
        return stand_in

    def _intercept_leave(self, operation: Operation, leave: Leave) -> Operation:
        key = leave.group, leave.member
        if key in self._restored and leave.ends(self._restored[key].token):
            del self._restored[key]
        suspended = self._suspended.get(key)
        if suspended is None or not leave.ends(suspended.join.token):
            return operation
        del self._suspended[key]
        holder = self._handle.snapshot.views.get(leave.group, {}).get(leave.member)
        removes_another = not leave.own and holder is not None and holder.node_id != self._handle.node_id
        if suspended.was_refused or removes_another:
            return operation
        return replace(operation, command=Settle(leave.group))  # the expiry has written the leave

    def _restore(self, join: Join) -> Operation:
        # The expiry may have emptied the group, which allows any process to delete it.
        operation = Operation(replace(join, create=True))
        operation.converged.call_when_done(partial(self._note_outcome, join, operation))
        self._restored[join.group, join.member] = _Restored(join.token, operation)
        return operation

    def _memberships(self) -> dict[_Key, _Suspended]:
        """Predict the application's memberships after all queued operations."""
        queued = self._flush()
        memberships: dict[_Key, _Suspended] = {}
        for group, member in self._local.keys(None):
            if (local := self._local.get(group, member)) is not None:
                memberships[group, member] = _Suspended(
                    Join(group, member, local.capabilities, token=local.token)
                )
        for operation in queued:
            match operation.command:
                case Join(group, member) as join if group not in CLAIM_GROUPS:
                    memberships.setdefault((group, member), _Suspended(join, operation))
                case Update(group, member, capabilities) if (group, member) in memberships:
                    previous, source = memberships[group, member]
                    updated = replace(previous, capabilities=capabilities)
                    memberships[group, member] = _Suspended(updated, source)
                case Leave(group, member) as leave if (group, member) in memberships:
                    if leave.ends(memberships[group, member].join.token):
                        del memberships[group, member]
                case LeaveAll():
                    memberships.clear()
        return memberships

    def _note_outcome(self, join: Join, operation: Operation) -> None:
        key, error = (join.group, join.member), operation.converged.error
        if error is None or isinstance(error, CoordinatorClosed):
            return
        if key not in self._restored or self._restored[key].operation is not operation:
            return  # the application has joined or left since, and gets its own result
        del self._restored[key]
        self._failures += 1
        if is_worth_logging(self._failures):  # many hosted members must not fill the log
            logger.warning(
                "coordinator %(coordinator)r cannot rejoin group %(group_id)r as %(member_id)r after its "
                "lease expired: %(error)s (memberships lost so far: %(count)d). Later renewals do not try "
                "again, so the program must join again",
                coordinator=self._handle.settings.name,
                group_id=join.group,
                member_id=join.member,
                error=str(error),
                count=self._failures,
            )


def _report_unconverged(stand_in: Operation, update: Operation) -> None:
    """Complete an update that was only stored, so that no peer has seen it."""
    if (error := stand_in.converged.error) is None:
        update.converged.set_result(False)
    else:
        update.fail(error)
