"""Bridges futures and calls from other threads into an asyncio loop."""

import asyncio
import types
from collections.abc import Callable, Generator
from contextvars import copy_context
from functools import partial
from typing import Any

from gossipgroups.errors import InvalidValue
from gossipgroups.process.futures import Future
from gossipgroups.process.loop import call_soon


def _running_loop() -> asyncio.AbstractEventLoop:
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        raise InvalidValue(
            "this coordinator can only be awaited in asyncio; use open_coordinator in trio"
        ) from None


def current_scheduler() -> Callable[[Callable[[], object]], None]:
    """Return a thread-safe function that schedules calls in the current loop and context.

    Raises `InvalidValue` outside of asyncio.
    """
    loop, context = _running_loop(), copy_context()

    def call(function: Callable[[], object]) -> None:
        call_soon(loop.call_soon_threadsafe, partial(context.run, function))

    return call


def wakeup_after[T](future: Future[T], within: float | None = None) -> asyncio.Future[None]:
    """Return an asyncio future that completes after another thread's future, or after `within` seconds."""
    loop = _running_loop()
    wakeup: asyncio.Future[None] = loop.create_future()
    wake = _link(future, wakeup)
    wakeup.add_done_callback(lambda _: future.remove_callback(wake))
    if within is not None:
        timer = loop.call_later(within, _complete, wakeup)
        wakeup.add_done_callback(lambda _: timer.cancel())
    return wakeup


@types.coroutine
def pause_until[T](future: Future[T]) -> Generator[Any]:
    """Suspend the task until another thread's future is done. This is cheaper than `wakeup_after`.

    It always yields to the event loop, so that a loop of reads lets other tasks run and can be cancelled.
    """
    loop = _running_loop()
    if future.done():
        yield  # as in `asyncio.sleep(0)`
        return
    wakeup: asyncio.Future[None] = loop.create_future()
    wake = _link(future, wakeup)
    try:
        yield from wakeup
    finally:
        future.remove_callback(wake)


async def result_of[T](future: Future[T], within: float | None = None) -> T:
    """Wait up to `within` seconds for another thread's future. Raises its error, or `TimeoutError`.

    Cancelling the wait does not cancel the future.
    """
    await wakeup_after(future, within)
    return future.result(0.0)


def _link[T](future: Future[T], wakeup: asyncio.Future[None]) -> Callable[[], None]:
    """Complete `wakeup` after `future`. Returns the callback, which an abandoned wait must remove."""
    wake = partial(call_soon, wakeup.get_loop().call_soon_threadsafe, partial(_complete, wakeup))
    future.call_when_done(wake)
    return wake


def _complete(wakeup: asyncio.Future[None]) -> None:
    if not wakeup.done():
        wakeup.set_result(None)
