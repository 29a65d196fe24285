"""The gossip thread: the background thread in which all coordinators of a process run.

In a thread of its own, the protocol goes on when the application's loop hangs. The thread starts with the
first coordinator and ends with the last. It is a daemon, so a coordinator that was never stopped does not
keep the process alive. If the thread cannot start, the coordinators that wait for it fail, and the next one
tries again.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Awaitable, Callable
from errno import EAGAIN, EBADF

import trio

from gossipgroups.errors import InvalidValue
from gossipgroups.green_threads import describe_patch
from gossipgroups.logs import logger
from gossipgroups.transport.futures import Future
from gossipgroups.transport.loop import Loop, host, loop_here
from gossipgroups.transport.start_gate import StartGate

Abandon = Callable[[BaseException], None]


def start(thread: threading.Thread) -> None:
    """Start a thread. Raises `OSError` if the system allows no more."""
    try:
        thread.start()
    except RuntimeError as error:
        raise OSError(
            EAGAIN, f"thread {thread.name!r} cannot be started ({error}): end other threads"
        ) from error


class _Here(threading.local):
    is_gossip_thread = False


_here = _Here()


class GossipThread:
    """A thread with a trio run, in which coordinators run. It ends with the last of them."""

    def __init__(self) -> None:
        self._running = 0
        self._abandon: set[Abandon] = set()
        """For each coordinator that runs here, what ends it if the loop breaks."""
        self._lock = threading.RLock()
        self._ready: Future[tuple[trio.lowlevel.TrioToken, trio.Nursery]] = Future()
        self._done: trio.Event
        self._loop: Loop | None = None
        self._thread = threading.Thread(target=self._host, name="gossipgroups", daemon=True)

    def take(self) -> bool:
        """Reserve a place for one more coordinator. Returns false if the thread is ending or broken."""
        if self._loop is not None and self._loop.has_lost_descriptors and not is_current():
            self._loop.abandon()
            self._break(OSError(EBADF, "the program has closed its file descriptors"))
        with self._lock:
            if self._running < 0:
                return False
            if self._running == 0 and not self._thread.is_alive():
                start(self._thread)  # before the count: this may raise
            self._running += 1
            return True

    def spawn(self, run: Callable[[], Awaitable[None]], abandon: Abandon) -> bool:
        """Run an async function in the thread. Call `take` before. Returns false if the thread is broken."""
        token, nursery = self._ready.result()
        with self._lock:
            self._abandon.add(abandon)
        try:
            token.run_sync_soon(nursery.start_soon, self._run, run, abandon)
        except (OSError, trio.RunFinishedError) as error:
            with self._lock:
                self._abandon.discard(abandon)  # it goes on in another thread
            self._break(error)
            return False
        return True

    def _host(self) -> None:
        _here.is_gossip_thread = True
        try:
            host(self._main)
        except BaseException as error:
            if self._ready.done():
                self._break(error)
            else:
                with self._lock:
                    self._running = -1
                self._ready.set_exception(error)  # the loop could not start: too many open files, for example
            if self._loop is not None and self._loop.has_lost_descriptors:
                # If the thread ended, its sockets would close descriptors that others have now.
                threading.Event().wait()

    def _break(self, error: BaseException) -> None:
        """End all coordinators that run here, such as when the program has closed all file descriptors."""
        with self._lock:
            self._running = -1
            broken, self._abandon = self._abandon, set()
        if broken:
            logger.error(
                "the gossip thread has ended, and %(count)d coordinator(s) with it",
                count=len(broken),
                exc_info=error,
            )
        for abandon in broken:
            abandon(error)

    async def _main(self) -> None:
        self._done = trio.Event()
        self._gate = StartGate()
        self._loop = loop_here.get()
        async with trio.open_nursery() as nursery:
            self._ready.set_result((trio.lowlevel.current_trio_token(), nursery))
            await self._done.wait()

    async def _run(self, run: Callable[[], Awaitable[None]], abandon: Abandon) -> None:
        try:
            await self._gate.wait()
            await run()
        finally:
            with self._lock:
                self._abandon.discard(abandon)
                self._running -= 1
                if self._running == 0:
                    self._running = -1
                    self._done.set()


_current = GossipThread()
_current_lock = threading.RLock()


def spawn(run: Callable[[], Awaitable[None]], abandon: Abandon) -> None:
    """Run an async function in the gossip thread, which is started if there is none.

    `abandon` is called with an error if the thread ends before the function.

    Raises `OSError` if it cannot be started, and `InvalidValue` if gevent or eventlet prevents it.
    """
    if (patch := describe_patch()) is not None:
        raise InvalidValue(patch)
    global _current  # noqa: PLW0603  (one thread per process is the point)
    is_running = False
    while not is_running:
        with _current_lock:
            if not _current.take():
                _current = GossipThread()
                _current.take()
            thread = _current
        is_running = thread.spawn(run, abandon)


def is_current() -> bool:
    """Returns whether this is the gossip thread."""
    return _here.is_gossip_thread


def _after_fork() -> None:
    # Threads do not survive a fork, and another thread may have held the lock.
    global _current, _current_lock  # noqa: PLW0603
    _current = GossipThread()
    _current_lock = threading.RLock()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)
