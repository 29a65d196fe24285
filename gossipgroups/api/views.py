"""Immutable views of a group, and the stream that yields them in trio, asyncio and threads."""

import time
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Self

from gossipgroups.errors import CoordinatorClosed, InvalidValue, shortened
from gossipgroups.ownership import OwnedKey, Owners
from gossipgroups.process.futures import Future
from gossipgroups.protocol.convergence.view_reports import ViewReport
from gossipgroups.protocol.groups.view import capabilities_of
from gossipgroups.protocol.ids import Address
from gossipgroups.protocol.registers import MembershipRegister
from gossipgroups.runtime.handle import NodeHandle
from gossipgroups.runtime.view_feed import FollowGroup, Version

Records = Mapping[str, MembershipRegister]


class _ByMember(Mapping[str, Any]):
    """Computes values on access, so that callers cannot modify the view and unread ones cost nothing."""

    def __init__(self, records: Records, value_of: Callable[[MembershipRegister], Any]) -> None:
        self._records, self._value_of = records, value_of

    def __getitem__(self, member: str) -> Any:
        return self._value_of(self._records[member])

    def __iter__(self) -> Iterator[str]:
        return iter(sorted(self._records))

    def __len__(self) -> int:
        return len(self._records)

    def __repr__(self) -> str:
        return repr(dict(self))


@dataclass(frozen=True, slots=True)
class View:
    """The members of a group at one instant. Immutable, so any thread may keep and read it.

    Attributes:
        group_id: The group.
        members: The member ids.
        capabilities: A mapping from each member to a fresh copy of its capabilities.
        joined: The members that the stream's previous view lacked. In the first view, all have joined.
        left: The members that have gone since that view. A member whose process has restarted is in both
            `left` and `joined`, so handle `left` first.
        converged: Whether every live node had exactly this view.
        busy: The members whose processes are running but unresponsive, as seen by this node; see
            docs/configuration.md#busy-processes.
        addresses: A mapping from each member to the gossip `Address` of its node. `==` ignores it.
    """

    group_id: str
    members: frozenset[str]
    capabilities: Mapping[str, Any] = field(hash=False)
    joined: frozenset[str]
    left: frozenset[str]
    converged: bool
    busy: frozenset[str] = frozenset()
    addresses: Mapping[str, Address] = field(default_factory=dict, compare=False)
    _owners: Owners | None = field(default=None, init=False, repr=False, compare=False)

    def owner(self, key: OwnedKey) -> str | None:
        """Return `gossipgroups.owner(self.members, key)`, but faster for repeated lookups.

        A busy member keeps its keys. The hash owner is unrelated to jobs.
        """
        owners = self._owners
        if owners is None:
            owners = Owners(self.members)
            object.__setattr__(self, "_owners", owners)
        return owners.of(key)


class ViewStream:
    """An iterator over a group's views: use `async for` in trio and asyncio, and `for` in threads.

    It ends when it is closed or the coordinator stops. An abandoned stream needs no closing.
    """

    def __init__(
        self,
        handle: NodeHandle,
        group: str,
        min_members: int,
        wait: Callable[[Future[None]], Awaitable[None]],
        block: Callable[[Future[None], float | None], None],
    ) -> None:
        if isinstance(min_members, bool) or not isinstance(min_members, int) or min_members < 0:
            raise InvalidValue(f"'min_members' must be an integer of 0 or more, got {shortened(min_members)}")
        handle.check_running()
        self._handle = handle
        self._group = group
        self._min_members = min_members
        self._wait = wait
        self._block = block
        self._following = handle.send(FollowGroup(group)).result
        self._version: Version | None = None
        """The last version that was read from the feed."""
        self._yielded: ViewReport | None = None
        self._closed: Future[None] = Future()

    def __repr__(self) -> str:
        is_closed = self._closed.done() or self._handle.queue.is_closed
        return f"<ViewStream of {self._group!r}, {'closed' if is_closed else 'open'}>"

    def get(self, timeout: float | None = None) -> View:
        """Block for up to `timeout` seconds until the next view. For threads only.

        Raises `TimeoutError`, or `CoordinatorClosed` if the stream has ended.
        """
        self._handle.check_process()
        deadline = None if timeout is None else time.monotonic() + timeout
        while True:
            with self._next_change() as changed:
                self._block(changed, None if deadline is None else deadline - time.monotonic())
            if (view := self._take()) is not None:
                return view

    def close(self) -> None:
        """End the stream, and wake a reader that is waiting. Any thread may call this."""
        self._closed.set_result(None)

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> View:
        self._handle.check_process()  # a fork is an error, not the end of the stream
        try:
            return self.get()
        except CoordinatorClosed:
            raise StopIteration from None

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> View:
        self._handle.check_process()
        try:
            while True:
                # Wait first, so that each iteration is a checkpoint and a cancellation loses no view.
                with self._next_change() as changed:
                    await self._wait(changed)
                if (view := self._take()) is not None:
                    return view
        except CoordinatorClosed:
            raise StopAsyncIteration from None

    @contextmanager
    def _next_change(self) -> Iterator[Future[None]]:
        """Return a future that completes when `_take` may have a different outcome."""
        changed: Future[None] = Future()

        def wake() -> None:
            changed.set_result(None)

        update = self._following if self._version is None else self._version.replaced
        causes: tuple[Future[Any], ...] = (update, self._closed, self._handle.stopped)
        try:
            for cause in causes:
                cause.call_when_done(wake)
            yield changed
        finally:
            for cause in causes:
                cause.remove_callback(wake)

    def _take(self) -> View | None:
        """Read the feed after `_next_change`. Raises `CoordinatorClosed` at the end of the stream."""
        if self._closed.done():
            raise CoordinatorClosed("the stream of views is closed; call views() again")
        self._handle.check_running()
        first, feed = self._following.result()
        self._version = feed.latest if first.replaced.done() else first
        return self._view_of(self._version.report)

    def _view_of(self, report: ViewReport) -> View | None:
        """Compare a report with the last one yielded, and return `None` if it must be skipped."""
        records, previous = report.records, self._yielded
        if previous is None and len(records) < self._min_members:
            return None
        before: Records = {} if previous is None else previous.records
        stayed = {
            member
            for member, record in records.items()
            if member in before and before[member].node_id == record.node_id
        }
        busy = _busy_members(report)
        if (
            previous is not None
            and _busy_members(previous) == busy
            and previous.converged == report.converged
            and previous.addresses == report.addresses
            and len(stayed) == len(before) == len(records)
            and all(before[member].capabilities == records[member].capabilities for member in stayed)
        ):
            return None
        self._yielded = report
        members = frozenset(records)
        left = frozenset(before.keys() - stayed)
        capabilities = _ByMember(records, capabilities_of)
        addresses = _ByMember(records, partial(_address_of, report))
        return View(
            self._group, members, capabilities, members - stayed, left, report.converged, busy, addresses
        )


def _address_of(report: ViewReport, record: MembershipRegister) -> Address:
    return report.addresses[record.node_id]


def _busy_members(report: ViewReport) -> frozenset[str]:
    if not report.busy:
        return frozenset()
    return frozenset(member for member, record in report.records.items() if record.node_id in report.busy)
