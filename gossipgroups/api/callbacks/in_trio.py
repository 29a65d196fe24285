"""Dispatches the trio API's callbacks in the coordinator's nursery.

- A single task runs all sync callbacks in event order, so a leave callback precedes that of a rejoin.
- Each callback that is async or returns an awaitable gets its own task, because it may be slow.
- Exceptions are logged, and each callback's queue is bounded.
"""

from __future__ import annotations

import inspect
from collections import deque
from collections.abc import Awaitable, Iterator
from contextlib import contextmanager
from typing import Any

import trio

from gossipgroups.api.callbacks.watches import Watch
from gossipgroups.api.streams.in_trio import Backlog
from gossipgroups.api.streams.queue import MAX_QUEUED_EVENTS
from gossipgroups.errors import CoordinatorClosed
from gossipgroups.events import Event, EventsLost
from gossipgroups.logs import logger, report_error


class TrioCallbacks:
    """Dispatches callbacks until the nursery is cancelled."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self._nursery = nursery
        self.stopping = False
        """Whether the coordinator is stopping, in which case callbacks may raise `CoordinatorClosed`."""
        self._waiting: dict[Watch, Backlog] = {}
        self._sync_queue: deque[Watch] = deque()
        """The watch of each event queued for a sync callback, in event order."""
        self._sync_ready = trio.Event()
        self._pending: dict[Watch, deque[tuple[Event, Awaitable[Any]]]] = {}
        """Awaitables returned by sync callbacks and not yet awaited."""
        nursery.start_soon(self._call_sync)

    def add(self, watch: Watch) -> None:
        """Add a new watch."""
        self._waiting[watch] = Backlog(MAX_QUEUED_EVENTS)
        if inspect.iscoroutinefunction(watch.callback):
            self._nursery.start_soon(self._call, watch, self._waiting[watch])

    def remove(self, watch: Watch) -> None:
        """Remove a watch and drop its queued events."""
        self._waiting.pop(watch).close(drop=True)
        _drop(self._pending.get(watch, deque()))

    def dispatch(self, watch: Watch, event: Event) -> None:
        """Queue an event for a watch's callback."""
        if not self._waiting[watch].put(event):
            logger.error(
                "callback %(callback)s is too far behind: dropped %(event)s",
                callback=watch.callback,
                event=event,
            )
        elif not inspect.iscoroutinefunction(watch.callback):
            self._sync_queue.append(watch)
            self._sync_ready.set()

    async def _call(self, watch: Watch, backlog: Backlog) -> None:
        """Call a watch's async callback with its events."""
        while (event := await _next(backlog)) is not None:
            with self._logged(watch, event):
                await watch.callback(event)

    async def _call_sync(self) -> None:
        """Run sync callbacks in event order, handing any returned awaitables to another task."""
        while True:
            await trio.lowlevel.checkpoint()
            while not self._sync_queue:
                self._sync_ready = trio.Event()
                await self._sync_ready.wait()
            watch = self._sync_queue.popleft()
            backlog = self._waiting.get(watch)  # None: unwatched meanwhile
            event = None if backlog is None else await _next(backlog)
            if event is not None:
                with self._logged(watch, event):
                    result = watch.callback(event)
                    if inspect.isawaitable(result):
                        self._await_later(watch, event, result)

    def _await_later(self, watch: Watch, event: Event, result: Awaitable[Any]) -> None:
        if watch not in self._pending:
            self._pending[watch] = deque()
            self._nursery.start_soon(self._drain, watch)
        pending = self._pending[watch]
        pending.append((event, result))
        if len(pending) > MAX_QUEUED_EVENTS:
            logger.error(
                "callback %(callback)s is too far behind: its queue is full; dropped %(event)s",
                callback=watch.callback,
                event=event,
            )
            _drop(deque([pending.pop()]))

    async def _drain(self, watch: Watch) -> None:
        """Await a sync callback's pending awaitables in order."""
        pending = self._pending[watch]
        try:
            while pending:
                event, result = pending.popleft()
                with self._logged(watch, event):
                    await result
        finally:
            _drop(pending)
            del self._pending[watch]

    @contextmanager
    def _logged(self, watch: Watch, event: Event) -> Iterator[None]:
        try:
            yield
        except Exception as error:
            if self.stopping and isinstance(error, CoordinatorClosed):
                logger.debug(
                    "callback %(callback)s was running when its coordinator stopped", callback=watch.callback
                )
            else:
                logger.exception(
                    "callback %(callback)s failed on %(event)s", callback=watch.callback, event=event
                )
                report_error(error)


def _drop(pending: deque[tuple[Event, Awaitable[Any]]]) -> None:
    """Close abandoned coroutines to avoid "never awaited" warnings."""
    while pending:
        _, result = pending.popleft()
        if inspect.iscoroutine(result):
            result.close()


async def _next(backlog: Backlog) -> Event | None:
    while isinstance(event := await backlog.get(), EventsLost):
        pass
    return event
