"""Runs the web application's slow work in threads that the host's handlers cannot use up."""

from collections.abc import Callable

import anyio
import anyio.lowlevel
import anyio.to_thread

MAX_THREADS = 4
"""Per event loop. Further requests wait."""

_limiter: anyio.lowlevel.RunVar[anyio.CapacityLimiter] = anyio.lowlevel.RunVar("gossipgroups.web.threads")


async def run_in_thread[T](function: Callable[[], T]) -> T:
    """Call a function without blocking the host's event loop.

    Starlette runs synchronous handlers in anyio's default pool. A database outage fills that pool, and that
    is when the metrics and the live page are needed.
    """
    try:
        limiter = _limiter.get()
    except LookupError:
        limiter = anyio.CapacityLimiter(MAX_THREADS)
        _limiter.set(limiter)
    try:
        return await anyio.to_thread.run_sync(function, limiter=limiter)
    except RuntimeError:  # the process cannot start another thread
        return function()
