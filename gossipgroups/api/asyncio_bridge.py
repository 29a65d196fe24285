"""Lets asyncio wait for futures of other threads, and lets these threads call functions in its loop."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextvars import copy_context
from functools import partial
from typing import TypeVar

from gossipgroups.errors import InvalidValue
from gossipgroups.transport.reactor.futures import Future
from gossipgroups.transport.reactor.loop import call_soon

T = TypeVar("T")


def caller_here() -> Callable[[Callable[[], object]], None]:
    """Returns a function with which any thread can call another one in this loop and context.

    Raises `InvalidValue` outside of asyncio.
    """
    try:
        loop, context = asyncio.get_running_loop(), copy_context()
    except RuntimeError:
        raise InvalidValue(
            "this coordinator can be awaited in asyncio only: use open_coordinator in trio"
        ) from None

    def call(function: Callable[[], object]) -> None:
        call_soon(loop.call_soon_threadsafe, partial(context.run, function))

    return call


async def result_of(future: Future[T], within: float | None = None) -> T:
    """Wait for a future of another thread, at most `within` seconds. Raises its error, or `TimeoutError`.

    Cancelling the wait does not cancel the future.
    """
    call, arrived = caller_here(), asyncio.Event()
    wake = partial(call, arrived.set)
    future.call_when_done(wake)
    try:
        async with asyncio.timeout(within):
            await arrived.wait()
    finally:
        future.remove_callback(wake)
    return future.result()
