"""Finalises the clients that crashed programs could not close, which warn unlike in a real crash.

A full collection can take longer than the run, and makes the next run search the whole heap for saved clocks.
The run's objects are therefore kept in the young generations, which `references.py` collects at the end of
every simulation.
"""

from __future__ import annotations

import gc
import warnings
import weakref
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager

from gossipgroups.testing.references import has_incremental_collector

__tracebackhide__ = True  # pytest shows the program's and the check's frames

YOUNG_COLLECTIONS = 500
"""Collections of the youngest generation after which a run's objects age. It bounds a long run's garbage."""
YOUNG_OBJECTS = 200_000
"""The same bound for the incremental collector, in objects, because each of its collections ages them all."""

Main = Callable[[], Awaitable[None]]


class _Cycle:
    """An object that only the garbage collector can free."""

    def __init__(self) -> None:
        self.itself = self


@contextmanager
def ignoring_leaks(main: Main, has_leaked: Callable[[], bool]) -> Iterator[Main]:
    """Yield a replacement for a simulation's `main`, which the block must run.

    The collectors of Python's versions differ, so a cycle that is older than the run shows whether the young
    collection has reached all of the run's garbage.
    """
    held = [_Cycle()]
    oldest_garbage = weakref.ref(held[0])

    async def run_and_release() -> None:
        try:
            await main()
        finally:
            held.clear()

    with warnings.catch_warnings(action="ignore", category=ResourceWarning):
        try:
            with _ageing_slowly():
                yield run_and_release
        finally:
            if has_leaked() and oldest_garbage() is not None:
                gc.collect()


@contextmanager
def _ageing_slowly() -> Iterator[None]:
    position, raised = (0, YOUNG_OBJECTS) if has_incremental_collector() else (1, YOUNG_COLLECTIONS)
    before = gc.get_threshold()[position]
    if before:  # a first threshold of 0 disables the collector
        _set_threshold(position, max(before, raised))
    try:
        yield
    finally:
        # The program may have set thresholds of its own, and another thread's run may have raised this one.
        if before < gc.get_threshold()[position] == raised:
            _set_threshold(position, before)


def _set_threshold(position: int, value: int) -> None:
    thresholds = list(gc.get_threshold())
    thresholds[position] = value
    gc.set_threshold(*thresholds)
