"""Finalises the clients that crashed programs could not close, which warn unlike in a real crash.

A full collection can take longer than the run, and makes the next run search the whole heap for saved clocks.
The run's objects are therefore kept in the young generations, which `references.py` collects at the end of
every simulation.
"""

import gc
import warnings
import weakref
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager

__tracebackhide__ = True  # pytest shows the program's and the check's frames

YOUNG_COLLECTIONS = 500
"""Collections of the youngest generation after which a run's objects age. It bounds a long run's garbage."""

Main = Callable[[], Awaitable[None]]


class _Cycle:
    """An object that only the garbage collector can free."""

    def __init__(self) -> None:
        self.itself = self


@contextmanager
def ignoring_leaks(main: Main, has_leaked: Callable[[], bool]) -> Iterator[Main]:
    """Yield a replacement for a simulation's `main`, which the block must run.

    A cycle that is older than the run shows whether the young collection has reached all of its garbage.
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
    before = gc.get_threshold()[1]
    _set_second_threshold(max(before, YOUNG_COLLECTIONS))
    try:
        yield
    finally:
        # The program may have set thresholds of its own, and another thread's run may have raised this one.
        if before < gc.get_threshold()[1] == YOUNG_COLLECTIONS:
            _set_second_threshold(before)


def _set_second_threshold(value: int) -> None:
    gc.set_threshold(gc.get_threshold()[0], value)
