"""Restores the memberships that an expired lease ended, once the application renews the lease.

tooz applications and callers of jobs join only once, so a single long pause would otherwise remove a worker
permanently. This runs in the gossip loop, where expiry, renewal and operations have a defined order.
Hosted members are not restored.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import NamedTuple

from gossipgroups.errors import CoordinatorClosed
from gossipgroups.logs import logger
from gossipgroups.protocol.groups.memberships import Memberships
from gossipgroups.protocol.groups.rules import Join, Leave, LeaveAll, Update
from gossipgroups.runtime.calls import Operation
from gossipgroups.runtime.handle import NodeHandle


class _SuspendedJoin(NamedTuple):
    join: Join
    """The command that restores the membership."""
    queued: Operation | None = None
    """The application's join, if it was still queued and could be refused."""


class Rejoiner:
    """Tracks the groups to rejoin: all, unless `Settings.should_rejoin` selects some.

    `flush` brings the handle's snapshot up to date and returns the operations that are not applied yet.
    """

    def __init__(self, handle: NodeHandle, local: Memberships, flush: Callable[[], list[Operation]]) -> None:
        self._handle = handle
        self._member = handle.settings.name
        self._local = local
        self._flush = flush
        self._suspended: dict[str, _SuspendedJoin] = {}
        handle.expired_groups = self._suspended.keys()
        self._restored: set[str] = set()
        """Groups that were rejoined, and that the application has not joined or left since."""

    def suspend(self) -> None:
        """Record the current memberships. Call this before the expired lease ends them."""
        self._suspended |= self._memberships()
        self._restored.clear()

    def resume(self) -> list[Operation]:
        """Return the joins to submit after a renewal."""
        should_rejoin, operations = self._handle.settings.should_rejoin, []
        for group, (join, queued) in list(self._suspended.items()):
            if should_rejoin is not None and not should_rejoin(group):
                continue
            del self._suspended[group]
            if queued is not None and queued.applied.error is not None:
                continue
            operation = Operation(join)
            operation.converged.call_when_done(partial(self._log_failure, group, operation))
            operations.append(operation)
            self._restored.add(group)
        return operations

    def before_join(self, join: Join) -> None:
        """Keep a join's own renewal from restoring a membership that belongs to another block, or to none."""
        suspended = self._suspended.get(join.group)
        if suspended is not None and suspended.join.token is not join.token:
            del self._suspended[join.group]

    def intercept(self, operation: Operation) -> Operation:
        """Account for an application's operation, and return the operation to submit."""
        match operation.command:
            case Leave(group, self._member) as leave:
                if group in self._suspended and leave.ends(self._suspended[group].join.token):
                    del self._suspended[group]
                if leave.token is None:
                    self._restored.discard(group)
            case Join(group, self._member) if group in self._suspended:
                del self._suspended[group]
            case Join(group, self._member as member, capabilities, token=None) if group in self._restored:
                self._restored.remove(group)
                if group in self._memberships():
                    # An application that rejoins by itself must not get MemberAlreadyJoined.
                    return replace(operation, command=Update(group, member, capabilities))
        return operation

    def _memberships(self) -> dict[str, _SuspendedJoin]:
        """Predict the memberships after all queued operations, by group."""
        queued = self._flush()
        memberships: dict[str, _SuspendedJoin] = {}
        for group, view in self._handle.snapshot.views.items():
            record = view.get(self._member)
            if record is not None and record.node_id == self._handle.node_id and record.capabilities:
                # The expiry may empty the group, which allows another process to delete it.
                token = self._local.token_of(group, self._member)
                memberships[group] = _SuspendedJoin(
                    Join(group, self._member, record.capabilities, True, token)
                )
        for operation in queued:
            match operation.command:
                case Join(group, self._member) as join:
                    memberships.setdefault(group, _SuspendedJoin(join, operation))
                case Update(group, self._member, capabilities) if group in memberships:
                    previous, source = memberships[group]
                    memberships[group] = _SuspendedJoin(replace(previous, capabilities=capabilities), source)
                case Leave(group, self._member) as leave if group in memberships:
                    if leave.ends(memberships[group].join.token):
                        del memberships[group]
                case LeaveAll():
                    memberships.clear()
        return memberships

    def _log_failure(self, group: str, operation: Operation) -> None:
        error = operation.converged.error
        if error is not None and not isinstance(error, CoordinatorClosed):
            logger.warning(
                "coordinator %(coordinator)r cannot rejoin group %(group_id)r after its lease expired: "
                "%(error)s",
                coordinator=self._member,
                group_id=group,
                error=str(error),
            )
