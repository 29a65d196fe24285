"""Bridges futures and calls from other threads into an asyncio loop."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextvars import copy_context
from functools import partial

from gossipgroups.errors import InvalidValue
from gossipgroups.reactor.futures import Future
from gossipgroups.reactor.loop import call_soon


def current_scheduler() -> Callable[[Callable[[], object]], None]:
    """Return a thread-safe function that schedules calls in the current loop and context.

    Raises `InvalidValue` outside of asyncio.
    """
    try:
        loop, context = asyncio.get_running_loop(), copy_context()
    except RuntimeError:
        raise InvalidValue(
            "this coordinator can only be awaited in asyncio; use open_coordinator in trio"
        ) from None

    def call(function: Callable[[], object]) -> None:
        call_soon(loop.call_soon_threadsafe, partial(context.run, function))

    return call


def wakeup_after[T](future: Future[T], within: float | None = None) -> asyncio.Future[None]:
    """Return an asyncio future that completes after another thread's future, or after `within` seconds."""
    call, loop = current_scheduler(), asyncio.get_running_loop()
    wakeup: asyncio.Future[None] = loop.create_future()

    def complete() -> None:
        if not wakeup.done():
            wakeup.set_result(None)

    wake = partial(call, complete)
    wakeup.add_done_callback(lambda _: future.remove_callback(wake))
    if within is not None:
        timer = loop.call_later(within, complete)
        wakeup.add_done_callback(lambda _: timer.cancel())
    future.call_when_done(wake)
    return wakeup


async def result_of[T](future: Future[T], within: float | None = None) -> T:
    """Wait up to `within` seconds for another thread's future. Raises its error, or `TimeoutError`.

    Cancelling the wait does not cancel the future.
    """
    await wakeup_after(future, within)
    return future.result(0.0)
