"""Runs blocking discovery calls, which may never return, in a bounded number of threads.

A thread cannot be cancelled, only abandoned. An abandoned thread would keep its token of trio's default
limiter, so retrying a hung call would eventually block every other user of `trio.to_thread`.
"""

import os
from collections.abc import Callable
from dataclasses import dataclass

import trio

MAX_ACTIVE_CALLS = 64
"""Limit on awaited calls per trio run. Further calls wait."""
MAX_HUNG_CALLS_PER_KEY, MAX_HUNG_CALLS = 4, 256
"""Limits on abandoned calls that still run: per name or function, and per process. Further calls fail."""


class TooManyHungCalls(RuntimeError):
    """A call was refused because earlier ones are still running after their cancellation."""

    def __init__(self, count: int) -> None:
        super().__init__(f"{count} earlier calls still hang, so no more are made until one returns")


@dataclass(eq=False, repr=False)
class _Lookup:
    key: object
    is_abandoned: bool = False


_running: set[_Lookup] = set()
_active: trio.lowlevel.RunVar[trio.CapacityLimiter] = trio.lowlevel.RunVar("gossipgroups.discovery_calls")

if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_running.clear)


async def run_in_thread[T](function: Callable[[], T], *, key: object) -> T:
    """Call `function` in a thread, which is abandoned on cancellation. Retries must use an equal `key`.

    Raises `TooManyHungCalls`, or another `RuntimeError` if no thread can be started.
    """
    call = _Lookup(key)

    def run() -> T:
        _running.add(call)
        try:
            return function()
        finally:
            _running.discard(call)

    async with _active_limiter():
        hung = [other.key for other in _running.copy() if other.is_abandoned]
        for count, limit in ((hung.count(key), MAX_HUNG_CALLS_PER_KEY), (len(hung), MAX_HUNG_CALLS)):
            if count >= limit:
                raise TooManyHungCalls(count)
        try:
            return await trio.to_thread.run_sync(run, abandon_on_cancel=True, limiter=trio.CapacityLimiter(1))
        finally:
            call.is_abandoned = True


def _active_limiter() -> trio.CapacityLimiter:
    try:
        return _active.get()
    except LookupError:
        _active.set(trio.CapacityLimiter(MAX_ACTIVE_CALLS))
        return _active.get()
