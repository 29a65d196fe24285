"""Runs async callbacks in asyncio: sequentially for each watch, and concurrently across watches."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Coroutine
from typing import Any

from gossipgroups.api.callbacks.watches import Watch
from gossipgroups.api.handlers import HandlerCall
from gossipgroups.api.streams.queue import MAX_QUEUED_EVENTS
from gossipgroups.events import Event
from gossipgroups.logs import logger
from gossipgroups.protocol.wire.messages import GONE

Pending = deque[tuple[Event, Coroutine[Any, Any, Any]]]
"""A watch's queue of events and the coroutines that its callback returned for them."""


class CallbackTasks:
    """One coordinator's callback tasks. Not thread-safe. `log_failure` receives callback exceptions."""

    def __init__(self, log_failure: Callable[[Watch, Event, BaseException], None]) -> None:
        self._log_failure = log_failure
        self._pending: dict[Watch, Pending] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        self._stopping = False

    def add(self, watch: Watch, event: Event, result: Coroutine[Any, Any, Any]) -> None:
        """Queue a callback's coroutine behind the watch's earlier ones."""
        if self._stopping:
            result.close()
            return
        pending = self._pending.get(watch)
        if pending is None:
            pending = self._pending[watch] = deque()
            self._start(self._drain(watch, pending))
        if len(pending) < MAX_QUEUED_EVENTS:
            pending.append((event, result))
        else:
            logger.error(
                "callback %(callback)s is too far behind: its queue is full; dropped %(event)s",
                callback=watch.callback,
                event=event,
            )
            result.close()

    def start_handler(self, call: HandlerCall) -> None:
        """Run a handler of `answer` in its own task."""
        if self._stopping:
            call.refuse(GONE)
        else:
            self._start(call.run_async(_is_failure))

    def _start(self, coroutine: Coroutine[Any, Any, None]) -> None:
        task = asyncio.get_running_loop().create_task(coroutine)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def cancel(self) -> None:
        """Cancel all running callbacks and reject new ones."""
        self._stopping = True
        for task in self._tasks:
            task.cancel()
        for pending in self._pending.values():
            _close(pending)

    async def end(self) -> None:
        """Cancel all running callbacks and wait for them to finish."""
        self.cancel()
        others = self._tasks - {asyncio.current_task()}  # a callback may stop its own coordinator
        await asyncio.gather(*others, return_exceptions=True)

    async def _drain(self, watch: Watch, pending: Pending) -> None:
        try:
            while pending:
                event, result = pending.popleft()
                if watch.ended:
                    result.close()
                    continue
                try:
                    await result
                except BaseException as error:
                    if not _is_failure(error):
                        raise
                    self._log_failure(watch, event, error)
        finally:
            del self._pending[watch]
            _close(pending)


def _is_failure(error: BaseException) -> bool:
    """Whether the current task failed, which includes awaiting a cancelled task but not being cancelled."""
    if isinstance(error, asyncio.CancelledError):
        task = asyncio.current_task()
        return task is not None and not task.cancelling()
    return isinstance(error, Exception)


def _close(pending: Pending) -> None:
    """Close abandoned coroutines to avoid "never awaited" warnings."""
    while pending:
        pending.popleft()[1].close()
