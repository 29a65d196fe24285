"""Calls the callbacks of the trio API, in tasks of the coordinator's nursery.

- One task calls all plain callbacks, in the order of the events. So if a member leaves and joins again, the
  callback for leaves is called before the one for joins.
- An async callback may take long, so each has its own task. So has each plain callback that returns an
  awaitable.
- Errors of callbacks are logged. The number of events that wait for a callback is bounded.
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
from gossipgroups.api.streams.queue import EVENTS_WAITING
from gossipgroups.errors import CoordinatorClosed
from gossipgroups.events import Event, EventsLost
from gossipgroups.logs import logger


class TrioCallbacks:
    """Calls callbacks until the nursery is cancelled."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self._nursery = nursery
        self.ending = False
        """Whether the coordinator is stopping. A `CoordinatorClosed` in a callback is then no error."""
        self._waiting: dict[Watch, Backlog] = {}
        self._turns: deque[Watch] = deque()
        """The watch of each event that waits for a plain callback, in the order of the events."""
        self._turn_came = trio.Event()
        self._begun: dict[Watch, deque[tuple[Event, Awaitable[Any]]]] = {}
        """Awaitables that plain callbacks have returned, and that are still to be awaited."""
        nursery.start_soon(self._call_plain)

    def begin(self, watch: Watch) -> None:
        """Add a new watch."""
        self._waiting[watch] = Backlog(EVENTS_WAITING)
        if inspect.iscoroutinefunction(watch.callback):
            self._nursery.start_soon(self._call, watch, self._waiting[watch])

    def cease(self, watch: Watch) -> None:
        """Remove a watch. Events that wait for its callback are dropped."""
        self._waiting.pop(watch).close(drop=True)
        _drop(self._begun.get(watch, deque()))

    def tell(self, watch: Watch, event: Event) -> None:
        """Call the callback of a watch with an event, soon."""
        if not self._waiting[watch].put(event):
            logger.error(
                "callback %(callback)s is too far behind: %(event)s was not told to it",
                callback=watch.callback,
                event=event,
            )
        elif not inspect.iscoroutinefunction(watch.callback):
            self._turns.append(watch)
            self._turn_came.set()

    async def _call(self, watch: Watch, backlog: Backlog) -> None:
        """Call a watch's async callback with its events."""
        while (event := await _next(backlog)) is not None:
            with self._logged(watch, event):
                await watch.callback(event)

    async def _call_plain(self) -> None:
        """Call plain callbacks in the order of the events. Awaitables that they return get another task."""
        while True:
            await trio.lowlevel.checkpoint()
            while not self._turns:
                self._turn_came = trio.Event()
                await self._turn_came.wait()
            watch = self._turns.popleft()
            backlog = self._waiting.get(watch)  # None: unwatched meanwhile
            event = None if backlog is None else await _next(backlog)
            if event is not None:
                with self._logged(watch, event):
                    result = watch.callback(event)
                    if inspect.isawaitable(result):
                        self._await_later(watch, event, result)

    def _await_later(self, watch: Watch, event: Event, result: Awaitable[Any]) -> None:
        if watch not in self._begun:
            self._begun[watch] = deque()
            self._nursery.start_soon(self._finish, watch)
        begun = self._begun[watch]
        begun.append((event, result))
        if len(begun) > EVENTS_WAITING:
            logger.error(
                "callback %(callback)s is too far behind: it was not awaited for %(event)s",
                callback=watch.callback,
                event=event,
            )
            _drop(deque([begun.pop()]))

    async def _finish(self, watch: Watch) -> None:
        """Await the awaitables that a plain callback has returned, one after the other."""
        begun = self._begun[watch]
        try:
            while begun:
                event, result = begun.popleft()
                with self._logged(watch, event):
                    await result
        finally:
            _drop(begun)
            del self._begun[watch]

    @contextmanager
    def _logged(self, watch: Watch, event: Event) -> Iterator[None]:
        try:
            yield
        except Exception as error:
            if self.ending and isinstance(error, CoordinatorClosed):
                logger.debug(
                    "callback %(callback)s was at work when its coordinator stopped", callback=watch.callback
                )
            else:
                logger.exception(
                    "callback %(callback)s failed on %(event)s", callback=watch.callback, event=event
                )


def _drop(begun: deque[tuple[Event, Awaitable[Any]]]) -> None:
    """Close coroutines that nobody will await. Otherwise Python warns of each."""
    while begun:
        _, result = begun.popleft()
        if inspect.iscoroutine(result):
            result.close()


async def _next(backlog: Backlog) -> Event | None:
    while isinstance(event := await backlog.get(), EventsLost):
        pass
    return event
