"""Calls the callbacks of the blocking API: in a thread, in an asyncio loop, or in `run_callbacks`.

Callbacks get events in the order in which the node has reported them. If a callback raises, the others are
still called, and it does not get the same event again. The number of waiting events is bounded. When
callbacks are too slow, the waiting events are dropped, and callbacks get the net changes instead.
"""

from __future__ import annotations

import inspect
import threading
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from itertools import chain
from typing import TYPE_CHECKING, Any

from gossipgroups.api.callbacks.watches import Callback, Change, Watch, WatchTable
from gossipgroups.api.reentrancy import SharedLock
from gossipgroups.api.streams.queue import EVENTS_WAITING
from gossipgroups.errors import CoordinatorClosed
from gossipgroups.events import Event
from gossipgroups.logs import logger
from gossipgroups.protocol.snapshot import Snapshot

if TYPE_CHECKING:
    from gossipgroups.api.callbacks.in_asyncio import CallbackTasks


class BlockingCallbacks:
    """The watches of a coordinator, and the events that wait for their callbacks.

    A polled coordinator keeps this object when it is restarted. So its callbacks never run in two threads at
    once.
    """

    def __init__(self, limit: int = EVENTS_WAITING) -> None:
        self.watches: WatchTable = WatchTable()
        self._read: Callable[[], Snapshot] = Snapshot
        self._generation = 0
        """Incremented at each start of the coordinator."""
        self._limit = limit
        self._waiting: deque[tuple[Change, int]] = deque()
        self._lost = False
        self._behind: tuple[list[Watch], Snapshot] | None = None
        """After a restart: the watches of earlier runs, and the first snapshot of the new run."""
        self._closed = False
        self.stopping: bool = False
        """Whether the coordinator is stopping. A `CoordinatorClosed` in a callback is then no error."""
        self._lock = SharedLock()
        self._call_soon: Callable[[Callable[[], None]], object] | None = None
        """Calls a function in the asyncio loop that calls the callbacks, if there is one."""
        self._tasks: CallbackTasks | None = None
        """Async callbacks that are at work in that loop."""
        self._asked = False
        """Whether such a call is on its way. One is enough, even if the loop hangs."""
        self._running = threading.RLock()

    def resume(self, read: Callable[[], Snapshot]) -> None:
        """Begin a new run of the coordinator. `read` returns its current snapshot.

        From now on, `deliver` gets the events of the new run. Watches of an earlier run get the net changes
        since then. Events of that run that still wait are dropped: their sequence numbers would be taken for
        those of the new run.
        """

        def reset() -> None:
            self.stopping = False
            self._generation += 1
            self._read = read
            self._waiting.clear()
            self._lost = False
            old = self.watches.all()
            self._behind = (old, read()) if old else None

        self._lock.run(reset)

    def deliver(self, events: list[Event], sequence: int) -> None:
        """Queue events. `sequence` is the number of the first one. Called in the gossip loop."""
        if not self.watches:
            return  # a watch that begins now starts from a snapshot that has these changes
        changes = [
            (event, number) for number, event in enumerate(events, sequence) if isinstance(event, Change)
        ]
        generation = self._generation
        self._lock.call(lambda: self._add(changes, generation))

    def _add(self, changes: list[tuple[Change, int]], generation: int) -> None:
        if generation != self._generation:
            return  # the lock deferred this call past `resume`, whose snapshot supersedes these changes
        if len(self._waiting) + len(changes) > self._limit:
            if not self._lost:
                logger.warning(
                    "callbacks are too slow: %(count)d events behind. These are dropped, and callbacks get "
                    "the net changes instead",
                    count=self._limit,
                )
            self._waiting.clear()
            self._lost = True
        else:
            self._waiting.extend(changes)
        self._lock.notify()
        self._ask_loop()

    def close(self) -> None:
        """End all watches, and end `serve`."""
        self._closed = True
        self._lock.run(self._lock.notify)
        self.watches.clear()
        if self._call_soon is not None and self._tasks is not None:
            self._call_soon(self._tasks.cancel)

    def serve(self) -> None:
        """Call callbacks in this thread until `close`. Their errors are logged."""
        while True:
            with self._lock:
                while not (self._waiting or self._lost or self._closed):
                    self._lock.wait()
                if self._closed:
                    return
            self._serve_due(BaseException)  # also SystemExit: other callbacks still need this thread

    def serve_by(self, call_soon: Callable[[Callable[[], None]], object]) -> None:
        """Call callbacks in an asyncio loop. `call_soon` calls a function there, from any thread."""
        from gossipgroups.api.callbacks.in_asyncio import CallbackTasks  # noqa: PLC0415 - only with asyncio

        self._call_soon = call_soon
        self._tasks = CallbackTasks(self._log_failure)

    @property
    def may_be_async(self) -> bool:
        """Whether there is an asyncio loop for async callbacks."""
        return self._tasks is not None

    async def end_tasks(self) -> None:
        """Cancel async callbacks that are at work, as the coordinator is about to stop."""
        if self._tasks is not None:
            await self._tasks.end()

    def _ask_loop(self) -> None:
        if self._call_soon is not None and not self._asked:
            self._asked = True
            self._call_soon(self._serve_in_loop)

    def _serve_in_loop(self) -> None:
        self._asked = False  # before the events are read: one that arrives later needs another call
        try:
            self._serve_due(Exception)
        except BaseException:
            self._ask_loop()  # other events may wait, and the loop may go on after this error
            raise

    def _serve_due(self, caught: type[BaseException]) -> None:
        for watch, event in self._due():
            try:
                if self._tasks is None:
                    _call(watch.callback, event)
                elif inspect.iscoroutine(result := watch.callback(event)):
                    self._tasks.add(watch, event, result)
            except caught as error:
                self._log_failure(watch, event, error)

    def _log_failure(self, watch: Watch, event: Event, error: BaseException) -> None:
        if (self._closed or self.stopping) and isinstance(error, CoordinatorClosed):
            logger.debug(
                "callback %(callback)s was at work when its coordinator stopped", callback=watch.callback
            )
        else:
            logger.error(
                "callback %(callback)s failed on %(event)s",
                callback=watch.callback,
                event=event,
                exc_info=error,
            )

    def run(self, first: Iterable[tuple[Callback, Any]] = ()) -> list[Any]:
        """Call the callbacks in `first`, then those of all waiting events, in this thread.

        Returns and raises what `call_each` does.
        """
        with self._running:
            return call_each(chain(first, ((watch.callback, event) for watch, event in self._due())))

    def _due(self) -> Iterator[tuple[Watch, Event]]:
        """Yield the watches whose callbacks are to be called now, each with its event.

        Each event is taken from the queue only when its turn comes. Before that, a callback may begin or end
        watches, call `run_callbacks` itself, raise, or restart the coordinator.
        """
        yield from self._wanted()  # from a run that was interrupted, or from the one that has called this one
        with self._lock:
            count = (self._behind is not None) + self._lost + len(self._waiting)
        for _ in range(count):
            if not self._take():
                return  # a callback has called `run_callbacks`, which has taken the rest
            yield from self._wanted()

    def _take(self) -> bool:
        """Move the next event, or net changes, to `watches.due`. Returns false if nothing waits."""
        watches = self.watches
        # All under one lock, so that no event of an earlier run gets to watches of a new one.
        with self._lock:
            if self._behind is not None:
                (old, snapshot), self._behind = self._behind, None
                watches.due.extend(watches.catch_up(lambda: snapshot, old))
            elif self._lost:
                self._lost = False
                watches.due.extend(watches.catch_up(self._read))
            elif self._waiting:
                event, number = self._waiting.popleft()
                watches.due.extend((watch, event, number) for watch in watches.watching(event))
            else:
                return False
        return True

    def _wanted(self) -> Iterator[tuple[Watch, Event]]:
        # `wants` marks an event as delivered, so it is asked just before each callback. If a callback raises
        # KeyboardInterrupt, the rest stays due.
        due = self.watches.due
        while due:
            watch, event, number = due.popleft()
            if not watch.ended and watch.wants(event, number):
                yield watch, event


def call_each(calls: Iterable[tuple[Callback, Any]]) -> list[Any]:
    """Call each callback with its event, even if others raise. Returns their results.

    Raises the first error after all calls, and logs the others. `KeyboardInterrupt` and `SystemExit` end the
    calls at once. Then the first error is logged, too.
    """
    results = []
    failure: Exception | None = None
    try:
        for callback, event in calls:
            try:
                results.append(_call(callback, event))
            except Exception as error:
                if failure is not None:
                    logger.exception(
                        "callback %(callback)s failed on %(event)s", callback=callback, event=event
                    )
                failure = failure or error
    except BaseException:
        if failure is not None:
            logger.error("a callback failed before the calls were broken off", exc_info=failure)
        raise
    if failure is not None:
        raise failure
    return results


def _call(callback: Callback, event: Any) -> Any:
    result = callback(event)
    if inspect.iscoroutine(result):
        result.close()
        logger.error(
            "callback %(callback)s is async: the blocking API calls plain functions", callback=callback
        )
        return None
    return result
