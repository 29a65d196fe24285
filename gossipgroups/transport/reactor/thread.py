"""The gossip thread: the background thread in which all coordinators of a process run.

In a thread of its own, the protocol goes on when the application's loop hangs. The thread starts with the
first coordinator and ends with the last. It is a daemon, so a coordinator that was never stopped does not
keep the process alive. If the thread cannot start, the coordinators that wait for it fail, and the next one
tries again.

Lets coordinators that a program opens together begin together.

The program hands them to the gossip thread one by one. If each began at once, they would join in waves. Each
wave would then have to learn of the later ones from rumours and repairs, which doubles the time of the start.
"""

from __future__ import annotations

import os
import threading
from collections import deque
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from errno import EAGAIN, EBADF
from typing import NamedTuple

import trio

from gossipgroups.errors import InvalidValue
from gossipgroups.green_threads import describe_patch
from gossipgroups.logs import logger
from gossipgroups.transport.reactor.futures import Future
from gossipgroups.transport.reactor.loop import Loop, host, loop_here

QUIET, LONGEST_QUIET = 0.002, 0.05
"""All begin when none has arrived for `QUIET` seconds times the number that wait, at most `LONGEST_QUIET`. A
program that has opened many may just be pausing, as for its garbage collector."""
LONGEST = 1.0
"""Seconds after which they begin even if more keep coming."""


class StartGate:
    """Holds back the tasks of one trio run while more of them arrive."""

    def __init__(self) -> None:
        self._waiting = trio.lowlevel.ParkingLot()
        self._arrived = 0

    async def wait(self) -> None:
        """Wait until no other task has arrived for a moment. All go on in the same step of the trio run."""
        self._arrived += 1
        if self._arrived > 1:
            await self._waiting.park()
            return
        try:
            with trio.move_on_after(LONGEST):
                seen = 0
                while seen < self._arrived:
                    seen = self._arrived
                    await trio.sleep(min(seen * QUIET, LONGEST_QUIET))
                    # Tasks that were handed over during a pause of the process start only now.
                    await trio.lowlevel.checkpoint()
                    await trio.lowlevel.checkpoint()
        finally:
            self._arrived = 0
            self._waiting.unpark_all()
        await trio.lowlevel.checkpoint()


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


class _Job(NamedTuple):
    run: Callable[[], Awaitable[None]]
    abandon: Abandon


class GossipThread:
    """A thread with a trio run. It starts with one coordinator and exits after the last one.

    A job is handed over by a single append, without a lock or a counter, because a signal handler may raise
    or wait for this thread at any line of the caller.
    """

    def __init__(self, first: _Job) -> None:
        self._pending = deque([first])
        self._running: set[_Job] = set()
        self._is_closed = False
        self._token: Future[trio.lowlevel.TrioToken] = Future()
        self._loop: Loop | None = None
        start(threading.Thread(target=self._host, name="gossipgroups", daemon=True))
        self._token.result()

    def submit(self, job: _Job) -> bool:
        """Run another coordinator. Returns false if the thread is exiting or broken."""
        if self._loop is not None and self._loop.has_lost_descriptors and not is_current():
            self._loop.abandon()
            self._break(OSError(EBADF, "the program has closed its file descriptors"))
        try:
            self._pending.append(job)
            return self._wake(job)
        except BaseException:
            self._wake(job)  # interrupted: the job must not stay in the queue
            raise

    def _wake(self, job: _Job) -> bool:
        """Make the thread start a queued job, or take the job back and return false."""
        if self._is_closed:
            return not self._withdraw(job)
        try:
            self._token.result().run_sync_soon(self._start_pending)
        except (OSError, trio.RunFinishedError) as error:
            is_withdrawn = self._withdraw(job)
            self._break(error)
            return not is_withdrawn
        return True

    def _withdraw(self, job: _Job) -> bool:
        try:
            self._pending.remove(job)
        except ValueError:
            return False
        return True

    def _take_pending(self) -> Iterator[_Job]:
        with suppress(IndexError):
            while True:
                yield self._pending.popleft()

    def _host(self) -> None:
        _here.is_gossip_thread = True
        try:
            host(self._main)
        except BaseException as error:
            if self._token.done():
                self._break(error)
            else:
                self._token.set_exception(error)  # the loop could not start: too many open files, for example
            if self._loop is not None and self._loop.has_lost_descriptors:
                # If the thread ended, its sockets would close descriptors that others have now.
                threading.Event().wait()

    def _break(self, error: BaseException) -> None:
        """End all coordinators that run here, such as when the program has closed all file descriptors."""
        broken: list[_Job] = []
        if not self._is_closed:  # otherwise the submitters withdraw their jobs and start another thread
            self._is_closed = True
            broken += self._take_pending()
        running, self._running = self._running, set()
        broken += running
        if broken:
            logger.error(
                "the gossip thread has ended, and %(count)d coordinator(s) with it",
                count=len(broken),
                exc_info=error,
            )
        for job in broken:
            job.abandon(error)

    async def _main(self) -> None:
        self._gate = StartGate()
        self._loop = loop_here.get()
        async with trio.open_nursery() as self._nursery:
            self._start_pending()
            self._token.set_result(trio.lowlevel.current_trio_token())

    def _start_pending(self) -> None:
        if not self._is_closed:
            self._start(self._take_pending())

    def _start(self, jobs: Iterator[_Job]) -> None:
        for job in jobs:
            self._running.add(job)
            self._nursery.start_soon(self._run, job)

    async def _run(self, job: _Job) -> None:
        try:
            await self._gate.wait()
            await job.run()
        finally:
            self._running.discard(job)
            self._start_pending()
            if not (self._running or self._is_closed):
                self._is_closed = True
                self._start(self._take_pending())  # submitted just before the flag was set


_current: GossipThread | None = None
_current_lock = threading.RLock()


def spawn(run: Callable[[], Awaitable[None]], abandon: Abandon) -> None:
    """Run an async function in the gossip thread, which is started if there is none.

    `abandon` is called with an error if the thread ends before the function.

    Raises `OSError` if it cannot be started, and `InvalidValue` if gevent or eventlet prevents it.
    """
    if (patch := describe_patch()) is not None:
        raise InvalidValue(patch)
    global _current  # noqa: PLW0603  (one thread per process is the point)
    job = _Job(run, abandon)
    with _current_lock:
        if _current is None or not _current.submit(job):
            _current = GossipThread(job)


def is_current() -> bool:
    """Returns whether this is the gossip thread."""
    return _here.is_gossip_thread


def _after_fork() -> None:
    # Threads do not survive a fork, and another thread may have held the lock.
    global _current, _current_lock  # noqa: PLW0603
    _current = None
    _current_lock = threading.RLock()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)
