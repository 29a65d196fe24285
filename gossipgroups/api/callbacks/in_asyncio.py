"""Runs async callbacks in an asyncio loop. Each gets one event after the other, and holds up no others."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Coroutine
from typing import Any

from gossipgroups.api.callbacks.watches import Watch
from gossipgroups.api.streams.queue import EVENTS_WAITING
from gossipgroups.events import Event
from gossipgroups.logs import logger

Begun = deque[tuple[Event, Coroutine[Any, Any, Any]]]
"""What a callback has returned for events, and what is still to be run."""


class CallbackTasks:
    """The tasks of one coordinator. For its asyncio loop only. `log_failure` logs an error of a callback."""

    def __init__(self, log_failure: Callable[[Watch, Event, BaseException], None]) -> None:
        self._log_failure = log_failure
        self._begun: dict[Watch, Begun] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        self._ending = False

    def add(self, watch: Watch, event: Event, result: Coroutine[Any, Any, Any]) -> None:
        """Run what the callback of a watch has returned for an event, after what it has returned before."""
        if self._ending:
            result.close()
            return
        begun = self._begun.get(watch)
        if begun is None:
            begun = self._begun[watch] = deque()
            task = asyncio.get_running_loop().create_task(self._finish(watch, begun))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)
        if len(begun) < EVENTS_WAITING:
            begun.append((event, result))
        else:
            logger.error(
                "callback %(callback)s is too far behind: it was not awaited for %(event)s",
                callback=watch.callback,
                event=event,
            )
            result.close()

    def cancel(self) -> None:
        """Cancel all callbacks that are at work, and begin no others."""
        self._ending = True
        for task in self._tasks:
            task.cancel()
        for begun in self._begun.values():
            _close(begun)

    async def end(self) -> None:
        """Cancel all callbacks that are at work, and wait for their end."""
        self.cancel()
        others = self._tasks - {asyncio.current_task()}  # a callback may stop its own coordinator
        await asyncio.gather(*others, return_exceptions=True)

    async def _finish(self, watch: Watch, begun: Begun) -> None:
        try:
            while begun:
                event, result = begun.popleft()
                if watch.ended:
                    result.close()
                    continue
                try:
                    await result
                except asyncio.CancelledError as error:
                    task = asyncio.current_task()
                    if task is None or task.cancelling():
                        raise
                    self._log_failure(watch, event, error)  # another task was cancelled, for which it waited
                except Exception as error:
                    self._log_failure(watch, event, error)
        finally:
            del self._begun[watch]
            _close(begun)


def _close(begun: Begun) -> None:
    """Close coroutines that nobody will await. Otherwise Python warns of each."""
    while begun:
        begun.popleft()[1].close()
