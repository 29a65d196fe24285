"""A lock for what the gossip loop shares with the application's threads. The loop never waits for it.

A signal handler may interrupt the thread that holds the lock, and wait for a result. If the gossip loop
waited for the lock, that result would never come.

Whether a thread may wait for the gossip loop.

The garbage collector calls `__del__` methods amid any code: also where a thread holds a lock that the gossip
loop needs, and in the thread of the gossip loop itself. To wait there would never end. When the interpreter
ends, the gossip thread stands still.
"""

from __future__ import annotations

import gc
import sys
import threading
from collections import deque
from collections.abc import Callable
from contextlib import suppress

from gossipgroups.transport.reactor import thread


class _Collecting(threading.local):
    """Whether the garbage collector runs in this thread."""

    now = False


_collecting = _Collecting()


def _note(phase: str, info: object) -> None:
    _collecting.now = phase == "start"


gc.callbacks.append(_note)


def may_wait() -> bool:
    """Returns whether this thread may wait for the gossip loop now."""
    return not (_collecting.now or thread.is_current() or sys.is_finalizing())


class SharedLock:
    """Application threads use it in a `with` block, and `wait` there. The gossip loop uses `call`."""

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._depth = 0
        """In how many nested `with` blocks its holder is."""
        self._calls: deque[Callable[[], None]] = deque()
        self._waiting: list[threading.Lock] = []
        """For each thread in `wait`, a lock whose release wakes it."""

    def call(self, function: Callable[[], None]) -> None:
        """Call a function under the lock, after those that were given before.

        If a thread holds the lock, it calls the function when it leaves its `with` block.
        """
        self._calls.append(function)
        self._call()

    def run(self, function: Callable[[], None]) -> None:
        """Wait for the lock and call a function under it.

        Unlike a `with` block, whose entry and exit are Python code, this releases the lock even if a signal
        handler raises.
        """
        with self._lock:
            depth = self._depth
            try:
                self._depth = depth + 1
                function()
                self._depth = depth
            except BaseException:
                self._depth = depth
                raise
        self._call()

    def wait(self) -> None:
        """Release the lock until `notify` is called."""
        woken = threading.Lock()
        woken.acquire()
        self._waiting.append(woken)
        self.wait_for(woken)

    def wait_for(self, woken: threading.Lock) -> None:
        """Release this lock until another one is released, which this thread has acquired."""
        depth, self._depth = self._depth, 0
        for _ in range(depth):
            self._lock.release()
        try:
            self._call()  # what came while this thread held the lock may be what it waits for
            woken.acquire()
        finally:
            for _ in range(depth):
                self._lock.acquire()
            self._depth = depth

    def notify(self) -> None:
        """Wake all threads in `wait`. Only for the holder of the lock."""
        for woken in self._waiting:
            with suppress(RuntimeError):  # already released by a call that was interrupted
                woken.release()
        self._waiting.clear()

    def __enter__(self) -> None:
        self._lock.acquire()
        self._depth += 1

    def __exit__(self, *exc_info: object) -> None:
        self._depth -= 1
        self._lock.release()
        self._call()

    def _call(self) -> None:
        # After the release, look again: meanwhile, another thread may have found the lock taken.
        while self._calls and self._lock.acquire(blocking=False):
            try:
                if self._depth:
                    return  # this thread is in a `with` block, and calls them at its end
                while self._calls:
                    self._calls.popleft()()
            finally:
                self._lock.release()
