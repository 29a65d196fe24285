"""The gossip thread: the background thread that runs all coordinators in a process.

A dedicated thread keeps the protocol running while the application's loop is blocked. It starts with the
first coordinator and exits with the last. It is a daemon, so a coordinator that is never stopped does not
keep the process alive. If it cannot start, the waiting coordinators fail and the next one retries.
"""

import os
import sys
import threading
from collections import deque
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from errno import EAGAIN, EBADF
from functools import partial
from typing import NamedTuple

import trio

from gossipgroups.process import log_queue
from gossipgroups.process.futures import Future
from gossipgroups.process.green_threads import (
    NativeLocal,
    NativeThread,
    application_hub,
    in_this_process,
    load_native_modules,
    patcher,
    replace_run,
    thread_patcher,
    threading_hub,
)
from gossipgroups.process.inherited_sockets import close_owned, socket_owner
from gossipgroups.process.logs import deferred_logging, logger
from gossipgroups.process.loop import Loop, current_loop, host
from gossipgroups.process.threading_internals import call_on_death
from gossipgroups.process.trio_internals import unpatch_trio

QUIET_PERIOD, MAX_QUIET_PERIOD = 0.002, 0.05
"""The gate opens after no arrivals for this many seconds per waiting task, up to the maximum. The delay
scales because a program that opens many coordinators may pause, for example for garbage collection."""
MAX_START_DELAY = 1.0
"""Seconds after which the gate opens even if tasks keep arriving."""


class StartGate:
    """Batches the startup of coordinators that are opened together.

    They reach the gossip thread one by one. Starting each immediately would make them join in waves, which
    learn of each other only through gossip and anti-entropy, doubling the startup time.
    """

    def __init__(self) -> None:
        self._waiting = trio.lowlevel.ParkingLot()
        self._arrived = 0

    async def wait(self) -> None:
        """Wait until arrivals pause, then release all tasks in the same scheduler step."""
        self._arrived += 1
        if self._arrived > 1:
            await self._waiting.park()
            return
        try:
            with trio.move_on_after(MAX_START_DELAY):
                seen = 0
                while seen < self._arrived:
                    seen = self._arrived
                    await trio.sleep(min(seen * QUIET_PERIOD, MAX_QUIET_PERIOD))
                    # Tasks submitted while the process was paused have yet to start.
                    await trio.lowlevel.checkpoint()
                    await trio.lowlevel.checkpoint()
        finally:
            self._arrived = 0
            self._waiting.unpark_all()
        await trio.lowlevel.checkpoint()


Abandon = Callable[[BaseException], None]


def start(thread: threading.Thread | NativeThread, on_death: Abandon = lambda error: None) -> None:
    """Start a thread, which never runs in a forked child. Raises `OSError` at the system's thread limit.

    If an exception ends the thread, it is logged and passed to `on_death`, in that thread.
    """
    if isinstance(thread, threading.Thread):
        call_on_death(thread, partial(_report_death, thread.name, os.getpid(), on_death))
        if thread_patcher() is not None:
            replace_run(thread, in_this_process(thread.run))
    try:
        thread.start()
    except RuntimeError as error:
        raise OSError(
            EAGAIN, f"cannot start thread {thread.name!r} ({error}); reduce the number of threads"
        ) from error


def _report_death(name: str, pid: int, on_death: Abandon, error: BaseException) -> None:
    if os.getpid() != pid or sys.is_finalizing():  # green threads are killed when they are collected
        return
    try:
        logger.error(
            "thread %(worker)r has died of %(error)s", worker=name, error=repr(error), exc_info=error
        )
    finally:  # a broken log filter may be the cause
        on_death(error)


class _ThreadState(NativeLocal):  # type: ignore[misc]
    is_gossip_thread = False


_thread_state = _ThreadState()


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
        self._hub = threading_hub()
        kind = threading.Thread if self._hub is None else NativeThread
        start(kind(target=self._host, name="gossipgroups", daemon=True), self._token.set_exception)
        self._token.result()

    def submit(self, job: _Job) -> bool:
        """Run another coordinator. Returns false if the thread is exiting or broken."""
        if self._hub is None and thread_patcher() is not None:
            return False  # its loop is about to notice the patch and fail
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
        _thread_state.is_gossip_thread = True
        socket_owner.set(object())
        application_hub.set(self._hub)
        records = log_queue.current()
        deferred_logging.set(records.put)
        records.open(self)
        try:
            if self._hub is None:
                _start_writer(records)
            else:  # the handlers' locks and sockets are green
                self._hub.spawn(_start_writer, records)
            host(self._main)
        except BaseException as error:
            if not self._has_lost_descriptors:
                close_owned()
            if self._token.done():
                self._break(error)
            else:
                self._token.set_exception(error)  # the loop could not start: too many open files, for example
            if self._has_lost_descriptors:
                records.close(self)
                # On exit, the thread's sockets would close descriptors that have been reused.
                Future[None]().result()
        finally:
            records.close(self)

    @property
    def _has_lost_descriptors(self) -> bool:
        return self._loop is not None and self._loop.has_lost_descriptors

    def _break(self, error: BaseException) -> None:
        """Fail all coordinators in this thread, for example after the program closed its descriptors."""
        broken: list[_Job] = []
        if not self._is_closed:  # otherwise the submitters withdraw their jobs and start another thread
            self._is_closed = True
            broken += self._take_pending()
        running, self._running = self._running, set()
        broken += running
        if broken:
            logger.error(
                "the gossip thread exited, terminating %(count)d coordinator(s)",
                count=len(broken),
                exc_info=error,
            )
        for job in broken:
            job.abandon(error)

    async def _main(self) -> None:
        self._gate = StartGate()
        self._loop = current_loop.get()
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


def _start_writer(records: log_queue.LogQueue) -> None:
    def replace(error: BaseException) -> None:
        if isinstance(error, Exception):
            records.write()  # a new thread might die in the same way, again and again
        else:
            _start_writer(records)  # whoever killed this one, such as `gevent.killall`, may wait for its end

    start(threading.Thread(target=records.write, name="gossipgroups-log", daemon=True), replace)


_current: GossipThread | None = None
_current_locks: dict[str | None, threading.RLock] = {}
"""The lock of `_current`, by `thread_patcher`. Its holder waits, so it must be green if the threads are."""


def spawn(run: Callable[[], Awaitable[None]], abandon: Abandon) -> None:
    """Run an async function in the gossip thread, starting the thread if necessary.

    `abandon` is called with an error if the thread ends before the function.

    Raises `OSError` if it cannot be started, and `InvalidValue` if trio cannot run under a monkey patch.
    """
    if (library := patcher()) is not None:
        load_native_modules()
        unpatch_trio(library, thread_patcher() is not None)
    global _current  # noqa: PLW0603  (one thread per process is the point)
    job = _Job(run, abandon)
    with _current_locks.setdefault(thread_patcher(), threading.RLock()):
        if _current is None or not _current.submit(job):
            _current = GossipThread(job)


def is_current() -> bool:
    """Return whether this is the gossip thread."""
    return bool(_thread_state.is_gossip_thread)


def _after_fork() -> None:
    # Threads do not survive a fork, and another thread may have held the lock.
    global _current  # noqa: PLW0603
    _current = None
    _current_locks.clear()
    log_queue.reset()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)
