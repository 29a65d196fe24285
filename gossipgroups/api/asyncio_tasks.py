"""Runs the application's coroutines as asyncio tasks that can be cancelled reliably.

In trio, a cancellation stays in effect until it is handled. In asyncio it is a single exception: a task
continues if that is discarded, and a second one interrupts the cleanup.
"""

import asyncio
import sys
from collections.abc import Awaitable, Callable, Collection, Coroutine, Generator
from contextlib import ExitStack
from typing import Any
from weakref import ref

MIN_REPEAT_INTERVAL = 1.0
"""Seconds between cancellations of one task, however short `Config.drain_timeout` is."""


class ManagedTask:
    """A task that runs `function`. A cancellation that it discards is repeated after `patience` seconds."""

    def __init__(self, function: Callable[[], Coroutine[Any, Any, Any]], patience: float) -> None:
        self._patience = max(patience, MIN_REPEAT_INTERVAL)
        self._cancellations: list[ref[BaseException]] = []
        """The exceptions that the coroutine may be handling. One that it discards is freed immediately."""
        self._is_delivered = False
        """Whether the cancellation has reached the coroutine. A task that it awaits handles it first."""
        self._timer: asyncio.TimerHandle | None = None
        self.task: asyncio.Task[Any] = asyncio.create_task(self._run(function))
        self.sentinel = asyncio.create_task(_outlast(self.task), name="gossipgroups-sentinel")
        """Ends after `task`, unless the program cancels all tasks, as `asyncio.run` does at its end."""

    def cancel(self) -> None:
        """Cancel the task, unless it has been cancelled already."""
        if self._timer is not None or self.task.done():
            return
        self.task.add_done_callback(self._stop_repeating)
        self._check_later()
        # `task.cancelling()` would also count the task's own timeouts and task groups.
        if not (self.sentinel.cancelling() and self.task.cancelling()):
            self._deliver()

    def _deliver(self) -> None:
        self._cancellations.clear()
        self._is_delivered = False
        self.task.cancel()

    def _record(self, cancellation: BaseException) -> None:
        self._cancellations = [*self._live_cancellations(), ref(cancellation)]
        self._is_delivered = True

    def _live_cancellations(self) -> list[ref[BaseException]]:
        return [cancellation for cancellation in self._cancellations if cancellation() is not None]

    def _check_later(self) -> None:
        self._timer = self.task.get_loop().call_later(self._patience, self._repeat)

    def _repeat(self) -> None:
        self._check_later()
        if self._is_delivered and not self._live_cancellations():
            self._deliver()

    def _stop_repeating(self, task: object) -> None:
        if self._timer is not None:
            self._timer.cancel()

    async def _run(self, function: Callable[[], Coroutine[Any, Any, Any]]) -> Any:
        if not hasattr(self, "sentinel"):
            await asyncio.sleep(0)  # an eager task must not raise `SystemExit` before its owner can track it
        return await _Observed(function(), self._record)


async def _outlast(task: asyncio.Task[Any]) -> None:
    if not task.done():  # a plain handler has ended by now
        await asyncio.wait([task])


class _Observed(Generator[Any, Any, Any]):
    """Forwards a task's steps to a coroutine, and records the cancellations among them."""

    def __init__(self, coroutine: Coroutine[Any, Any, Any], record: Callable[[BaseException], None]) -> None:
        self._coroutine = coroutine
        self._record = record

    def __getattr__(self, name: str) -> Any:
        return getattr(self._coroutine, name)  # debuggers and call graphs follow `cr_await` and `cr_frame`

    def __await__(self) -> Generator[Any, Any, Any]:
        return self

    def send(self, value: Any = None) -> Any:
        return self._coroutine.send(value)

    __next__ = send

    def throw(self, error: Any, *details: Any) -> Any:
        awaited = self._coroutine.throw(error, *details)
        if isinstance(error, asyncio.CancelledError):
            self._record(error)
        return awaited

    def close(self) -> None:
        self._coroutine.close()


async def wait_for_tasks(tasks: Collection[ManagedTask], until: float | None = None) -> None:
    """Wait until the tasks have ended, or until a time on the loop's clock."""
    if parts := [part for managed in tasks for part in (managed.task, managed.sentinel)]:
        await asyncio.wait(parts, timeout=None if until is None else until - parts[0].get_loop().time())


class Shield(ExitStack):
    """A `with` block in which `wait` is not interrupted. A cancellation is raised at the end of the block."""

    _cancellation: asyncio.CancelledError | None = None

    async def wait[T](self, function: Callable[[], Awaitable[T]]) -> T:
        """Await `function()`, and call it again after each cancellation. It must end in bounded time."""
        while True:
            try:
                return await function()
            except asyncio.CancelledError as error:
                if self._cancellation is None:
                    self.callback(self._raise_cancellation)
                    # anyio would otherwise cancel this task again in every iteration of the loop.
                    if (anyio := sys.modules.get("anyio")) is not None:
                        self.enter_context(anyio.CancelScope(shield=True))
                self._cancellation = error

    def _raise_cancellation(self) -> None:
        if self._cancellation is not None:
            raise self._cancellation
