"""Runs a node's I/O on files and local sockets in threads that the application cannot use up.

With `isolation="task"`, the node shares trio's default thread limiter with the application, whose blocking
calls can hold every token, as in a database outage. Calls that hang on the network have limits of their own,
in `threads`.
"""

from collections.abc import Callable

import trio

MAX_THREADS = 40
"""Per trio run, including abandoned threads, which a hung disk would accumulate. Further calls wait."""

_limiter: trio.lowlevel.RunVar[trio.CapacityLimiter] = trio.lowlevel.RunVar("gossipgroups.local_io")


async def run_local_io[T](function: Callable[..., T], *args: object) -> T:
    """Call `function` in a thread, which is abandoned on cancellation.

    Raises `RuntimeError` if no thread can be started.
    """
    try:
        limiter = _limiter.get()
    except LookupError:
        limiter = trio.CapacityLimiter(MAX_THREADS)
        _limiter.set(limiter)
    return await trio.to_thread.run_sync(function, *args, abandon_on_cancel=True, limiter=limiter)
