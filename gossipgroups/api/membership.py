"""Ties a member to a `with` block, in trio, asyncio and threads."""

from collections.abc import Awaitable, Callable
from contextlib import ExitStack, suppress
from dataclasses import replace
from functools import partial
from typing import Any, Self
from weakref import WeakKeyDictionary

from gossipgroups.errors import CoordinatorClosed, GossipError, InvalidValue
from gossipgroups.process.futures import Future
from gossipgroups.protocol.groups.memberships import EndReason
from gossipgroups.protocol.groups.rules import Join, Leave
from gossipgroups.runtime.ask.inbound import Registration, Topic
from gossipgroups.runtime.calls import Operation
from gossipgroups.runtime.handle import NodeHandle

_unconverged_leaves: WeakKeyDictionary[NodeHandle, dict[tuple[str, str], Future[bool]]] = WeakKeyDictionary()
"""The leaves of each node's ended blocks, by group and member."""


class Membership:
    """One join of a member, which lasts until the end of its block. Create it with `membership`.

    Attributes:
        converged: The result of the join.
    """

    def __init__(
        self,
        handle: NodeHandle,
        join: Join,
        handlers: dict[Topic, Registration],
        wait: Callable[[Future[Any]], Awaitable[Any]],
        block: Callable[[Future[Any], float | None], Any],
    ) -> None:
        self.converged: bool = False
        self._handle = handle
        self._ended: Future[EndReason] = Future()
        self._join = replace(join, token=self._ended)
        self._key = join.group, join.member
        self._handlers = {
            topic: handler._replace(has_ended=self._has_ended_for_good) for topic, handler in handlers.items()
        }
        self._wait = wait
        self._block = block
        self._was_entered = self._has_joined = self._has_exited = False

    @property
    def reason(self) -> EndReason | None:
        """Why the member is gone, or `None` while it is in the group.

        - "removed": `leave_group` or a limit removed the member.
        - "replaced": another process won its id.
        - "expired": the membership lease expired.
        - "stopped": the coordinator stopped or crashed.
        - "left": the block has ended.

        A partition sets no reason, because the member returns with its node. A reason never changes once it
        is set. A renewal of the lease restores the member unless its block has ended. The reason is then
        still "expired", and the end of the block still makes that member leave.
        """
        self._check_entered()
        return self._ended.result() if self._ended.done() else None

    async def wait_gone(self) -> EndReason:
        """Wait in trio or asyncio until the member is gone, and return the `reason`."""
        self._check_entered()
        await self._wait(self._ended)
        return self._ended.result()

    def block_until_gone(self, timeout: float | None = None) -> EndReason | None:
        """Block a thread until the member is gone, and return the `reason`, or `None` after `timeout`."""
        self._check_entered()
        with suppress(TimeoutError):
            self._block(self._ended, timeout)
        return self.reason

    def __repr__(self) -> str:
        state = self._ended.result() if self._ended.done() else "entered" if self._was_entered else "unused"
        return f"<Membership of {self._join.member!r} in {self._join.group!r}, {state}>"

    def __enter__(self) -> Self:
        if (leave := self._previous_leave()) is not None:
            with suppress(GossipError):
                self._block(leave, None)
        with ExitStack() as undo:
            self.converged = self._block(self._begin(undo), None)
            undo.pop_all()
        return self

    async def __aenter__(self) -> Self:
        if (leave := self._previous_leave()) is not None:
            with suppress(GossipError):
                await self._wait(leave)
        with ExitStack() as undo:
            self.converged = await self._wait(self._begin(undo))
            undo.pop_all()
        return self

    def __exit__(self, *exc_info: object) -> None:
        handle, may_be_member = self._handle, self._has_joined and not self._has_ended_for_good()
        self._has_exited = True
        handle.stopped.remove_callback(self._on_stop)
        leave = Operation(Leave(*self._key, own=True, token=self._ended))
        # A leave that may end nothing must not replace the leave of a successor.
        if may_be_member and not (self._ended.done() and self._key in self._leaves):
            self._leaves[self._key] = leave.converged
        leave.converged.call_when_done(partial(self._forget_leave, leave.converged))
        with suppress(CoordinatorClosed):  # in a forked child, whose parent keeps the member
            handle.send(leave)
        self._ended.set_result("left")

    async def __aexit__(self, *exc_info: object) -> None:
        self.__exit__()

    @property
    def _leaves(self) -> dict[tuple[str, str], Future[bool]]:
        return _unconverged_leaves.setdefault(self._handle, {})

    def _previous_leave(self) -> Future[bool] | None:
        """Entering waits for this leave, or peers would see a restart only as an update."""
        self._handle.check_process()
        return self._leaves.get(self._key)

    def _begin(self, undo: ExitStack) -> Future[bool]:
        if self._was_entered:
            raise InvalidValue(f"cannot enter {self!r} twice; call membership() for each block")
        self._was_entered = True
        undo.callback(self.__exit__)
        self._handle.stopped.call_when_done(self._on_stop)
        join = Operation(self._join)
        join.applied.call_when_done(partial(self._add_handlers, join))
        return self._handle.send(join).converged

    def _add_handlers(self, join: Operation) -> None:
        """Called in the gossip loop, before any request can arrive."""
        if join.applied.error is None:
            self._has_joined = True
            self._handle.handlers.add_block(self._handlers)

    def _has_ended_for_good(self) -> bool:
        if not self._ended.done():
            return False
        return self._has_exited or self._ended.result() != "expired"  # a renewal restores the member

    def _forget_leave(self, leave: Future[bool]) -> None:
        if self._leaves.get(self._key) is leave:
            self._leaves.pop(self._key, None)
        # Until now, they replied "gone" to peers that lacked the leave.
        self._handle.handlers.remove_block(self._handlers)

    def _check_entered(self) -> None:
        self._handle.check_process()
        if not self._was_entered:
            raise InvalidValue(f"cannot use {self!r}, which has not joined; enter it with 'with' first")

    def _on_stop(self) -> None:
        self._ended.set_result("stopped")
