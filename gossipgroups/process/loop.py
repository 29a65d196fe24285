"""The gossip thread's event loop, which schedules all nodes in the process.

In each round, every ready node runs one turn, so a flooded node delays the others by at most one turn.
Sockets stay registered with the selector between rounds.
"""

import os
import socket
import threading
import time
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from contextvars import copy_context
from errno import EBADF
from functools import partial
from heapq import heapify, heappop, heappush, heapreplace
from itertools import count
from math import inf
from selectors import EVENT_READ, BaseSelector, SelectorKey
from typing import Any, Protocol

import trio

from gossipgroups.errors import InvalidValue
from gossipgroups.process.clocks import monotonic
from gossipgroups.process.error_boundary import tcp_boundary
from gossipgroups.process.green_threads import native, thread_patcher
from gossipgroups.process.trio_internals import rearm_guest

Enter = Callable[[Callable[[], object]], object]
"""Schedules a function in another thread's event loop. Raises `RuntimeError` if that loop has finished."""

MAX_SLEEP = 5.0
"""Bounds the seconds that the loop takes to notice that the program closed its file descriptors."""
GUEST_POLL_INTERVAL = 0.02
"""Seconds between polls of trio's I/O while it cannot start a thread to wait for it."""
EMPTY_SOCKET_TTL = 0.001
"""Seconds to trust the selector's report that a socket is empty. Saves 5% of an idle node's CPU time."""
CALLS_INTERVAL = 0.005
"""Seconds between pauses in a round to run queued calls. With hundreds of busy nodes a round can take
seconds, which is too long for each startup step of a new node."""
OUTGOING_INTERVAL = 0.1
"""The equivalent interval for delivering results and events. Longer, because it wakes another thread."""
MAX_STALE_TIMERS = 64
"""Timer heap entries allowed, beyond two per node, before stale ones are purged."""


class Scheduled(Protocol):
    """A node that the loop runs when its socket is readable, and at the time `due`."""

    due: float
    queued: float
    """The time of this node's earliest entry in the timer heap, or infinity."""
    descriptor: int

    def read(self) -> None:
        """Run a turn because the socket is readable."""

    def time_out(self, is_socket_empty: bool) -> None:
        """Run a turn because it is due."""


class Loop:
    """A selector loop with one timer heap for all nodes.

    Turns run outside trio tasks, because a task switch often costs more than the turn itself. trio runs in
    guest mode on this loop (`trio.lowlevel.start_guest_run`), so turns may call its synchronous functions.
    """

    def __init__(self) -> None:
        self.tcp_errors = tcp_boundary()
        self._selector: BaseSelector = native("selectors").DefaultSelector()
        self._ready: set[int] = set()
        """The descriptors that are ready in this round and still registered."""
        self._queue: list[tuple[float, int, Scheduled]] = []
        """The timer heap. Stale entries, for stopped or postponed nodes, are removed lazily."""
        self._number = count()
        self._nodes = 0
        self._now: Callable[[], float] = trio.current_time
        """trio's clock. `run` rebinds this to the clock object, which outlives the trio run."""
        self._calls_at = self._outgoing_at = inf
        """When the current round next pauses for calls and for deliveries."""
        self.lag: float = 0.0
        """Duration of the last round, in seconds."""
        self._calls: deque[Callable[[], object]] = deque()
        self._outgoing: dict[Enter, list[Callable[[], object]]] = {}
        self._waker, self._wake_receiver = native("socket").socketpair()
        self._waker_inode = _inode(self._waker)
        self._waker.setblocking(False)
        self._wake_receiver.setblocking(False)
        self._sleeps = False
        """Whether the loop may be blocked, so that a new call must wake it. Only the loop writes this,
        because a signal handler may re-enter `call` at any line."""
        self._round = self._woken_round = 0
        """The number of the current round, and of the latest for which a call has woken the loop. A flag
        could be set after the loop had cleared it, whereas an outdated number only costs another wakeup."""
        self._guest_tick: Callable[[], object] = lambda: None
        """Runs one iteration of the guest trio run."""
        self._must_poll_guest = False
        self._over = False
        self._has_stopped = False
        # Bypass `watch`: the loop cannot be woken without this socket, so its errors must be fatal.
        self._selector.register(self._wake_receiver, EVENT_READ, partial(self._wake_receiver.recv, 4096))

    @property
    def is_over(self) -> bool:
        """Whether the loop has exited, normally or with an error."""
        return self._over

    @property
    def has_lost_descriptors(self) -> bool:
        """Whether the program closed the loop's file descriptors, whose numbers may have been reused."""
        is_lost = _inode(self._waker) != self._waker_inode
        return is_lost and self._waker.fileno() >= 0  # checked last: the loop may be closing it

    def abandon(self) -> None:
        """Stop the loop from another thread, so that it cannot touch reused descriptors.

        Waits for the current round to finish, but only for a second, because it may be blocked on one.
        """
        self._over = True
        until = monotonic() + 1.0
        while not (self._sleeps or self._has_stopped) and monotonic() < until:
            time.sleep(0.001)
        time.sleep(0.05)  # trio's I/O thread may be about to poll a descriptor, and cannot be queried

    @property
    def shared(self) -> bool:
        """Whether there is more than one node."""
        return self._nodes > 1

    def call(self, function: Callable[[], object]) -> None:
        """Schedule a function in the loop, in FIFO order. Thread-safe.

        A burst of calls shares one wakeup. Each write to the socket would release the GIL, so that the loop
        would run a round, and send a datagram, for each call.

        Raises `trio.RunFinishedError` if the loop exited without calling it.
        """
        self._calls.append(function)
        if self._over:
            with suppress(ValueError):  # no longer queued: `run` called it on exit
                self._calls.remove(function)
                raise trio.RunFinishedError
        current_round = self._round
        if self._sleeps and self._woken_round != current_round:
            try:
                self._waker.send(b"\0")
                self._woken_round = current_round  # only afterwards, because a signal handler may raise
            except BlockingIOError:
                pass  # the socket is full, so the loop wakes up anyway
            except OSError:
                if not self._over:  # the program has closed the socket, so the loop may never wake up
                    raise trio.RunFinishedError from None

    def call_guest(self, function: Callable[[], object]) -> None:
        """Schedule the next step of the guest trio run, like `call`.

        If the descriptors are lost, keep a reference to it: a garbage-collected run would close them again.
        """
        try:
            self.call(partial(self._step_guest, function))
        except trio.RunFinishedError:
            if not self.has_lost_descriptors:
                raise
            self._calls.append(function)

    def tick_guest(self, tick: Callable[[], object]) -> None:
        """Schedule the guest's next iteration from this thread, in which the loop is awake."""
        self._guest_tick = tick
        self._calls.append(partial(self._step_guest, tick))

    def _step_guest(self, step: Callable[[], object]) -> None:
        try:
            step()
        except RuntimeError:  # the process has reached its thread limit
            if not rearm_guest(self._guest_tick):
                raise
            self._must_poll_guest = True

    def call_in_loop(self, enter: Enter, function: Callable[[], object]) -> None:
        """Schedule a function in another event loop by the end of this round, unless that loop finished.

        Calls are batched, because each wakeup costs two thread switches, which with many nodes would outweigh
        their turns. Not thread-safe.
        """
        self._outgoing.setdefault(enter, []).append(function)

    def watch(self, sock: socket.socket, events: int, function: Callable[[], object]) -> None:
        """Call `function` in each round in which a TCP socket is ready. Not thread-safe.

        If it raises, only this socket is unregistered.
        """

        def call() -> None:
            try:
                function()
            except Exception as error:
                self.tcp_errors.report(error)
                self.forget(sock)

        self._selector.register(sock, events, call)

    def forget(self, sock: socket.socket) -> None:
        """Unregister a socket if it is registered. It must still be open."""
        with suppress(KeyError):
            self._ready.discard(self._selector.unregister(sock).fd)

    def add(self, node: Scheduled) -> None:
        """Start scheduling a node."""
        self._selector.register(node.descriptor, EVENT_READ, node.read)
        self._nodes += 1

    def remove(self, node: Scheduled) -> None:
        """Stop scheduling a node. Its socket must still be open."""
        # Closing the socket is not enough, because a child process shares it between fork and exec.
        self._ready.discard(self._selector.unregister(node.descriptor).fd)
        self._nodes -= 1
        node.due = node.queued = inf

    def expect(self, node: Scheduled) -> None:
        """Schedule a turn at `node.due`."""
        if node.due < node.queued:
            node.queued = node.due
            heappush(self._queue, (node.due, next(self._number), node))
            if len(self._queue) > MAX_STALE_TIMERS + 2 * self._nodes:
                self._purge_stale()

    def run(self, ended: Callable[[], bool]) -> None:
        """Run until `ended` returns true."""
        try:
            self._run_rounds(ended)
        finally:
            # Flush even after an error, because tasks in other trio runs are waiting for these calls.
            self._over = True
            self._send_outgoing()
            self._has_stopped = True
        while self._calls:
            self._calls.popleft()()
        self._selector.close()
        self._waker.close()
        self._wake_receiver.close()

    def _run_rounds(self, ended: Callable[[], bool]) -> None:
        select, calls = self._selector.select, self._calls
        self._now = trio.lowlevel.current_clock().current_time
        get_ident = threading.get_ident
        while not ended():
            self._round += 1
            self._sleeps = True  # set before checking `calls`, so that no wakeup is lost
            timeout = 0 if calls else max(0.0, self._next_due() - self._now())
            ready = select(min(timeout, GUEST_POLL_INTERVAL if self._must_poll_guest else MAX_SLEEP))
            self._sleeps = False
            if threading.get_ident is not get_ident and (library := thread_patcher()) is not None:
                raise InvalidValue(
                    f"{library} patched Python's threads while a coordinator was running; patch first, or "
                    "start the coordinator later (with gunicorn, in post_worker_init instead of post_fork)"
                )
            if self._must_poll_guest:
                self._must_poll_guest = False
                self.tick_guest(self._guest_tick)
            if self._over:
                raise OSError(EBADF, "the program closed the gossip thread's file descriptors")
            round_at = self._now()
            self._run_round(ready, round_at, ended)
            self._send_outgoing()
            self.lag = self._now() - round_at

    def _run_round(
        self, ready: list[tuple[SelectorKey, int]], started: float, ended: Callable[[], bool]
    ) -> None:
        """Run one turn for each due or readable node, then the queued calls."""
        self._calls_at, self._outgoing_at = started + CALLS_INTERVAL, started + OUTGOING_INTERVAL
        self._ready = {key.fd for key, _events in ready}
        # Timers first. Otherwise some nodes would receive replies sent in this round and get a step ahead, so
        # that nodes started together would join in waves.
        for node in self._due(started):
            if node.descriptor not in self._ready:
                # In a long round, an awaited ack may have arrived since the select.
                node.time_out(self._now() - started < EMPTY_SOCKET_TTL)
                self._interrupt_if_due()
        for key, _events in ready:
            if key.fd in self._ready and not ended():
                key.data()
                self._interrupt_if_due()
        self._make_calls()

    def _interrupt_if_due(self) -> None:
        if self._now() >= self._calls_at:
            self._make_calls()
            now = self._now()
            self._calls_at = now + CALLS_INTERVAL
            if now >= self._outgoing_at:
                self._send_outgoing()
                self._outgoing_at = now + OUTGOING_INTERVAL

    def _make_calls(self) -> None:
        for _ in range(len(self._calls)):
            self._calls.popleft()()

    def _send_outgoing(self) -> None:
        while self._outgoing:
            enter, functions = self._outgoing.popitem()
            with suppress(RuntimeError):  # the target loop has finished
                enter(partial(_call_all, functions))

    def _due(self, now: float) -> list[Scheduled]:
        """Pop and return the nodes that are due."""
        due: list[Scheduled] = []
        while self._next_due() <= now:
            _, _, node = heappop(self._queue)
            node.queued = inf
            due.append(node)
        return due

    def _purge_stale(self) -> None:
        """Purge stale entries, which could otherwise take a day to reach the top of the heap."""
        current = {node: (at, number, node) for at, number, node in self._queue if at == node.queued < inf}
        self._queue[:] = current.values()
        heapify(self._queue)

    def _next_due(self) -> float:
        """Return the earliest deadline, leaving its entry at the top of the heap."""
        queue = self._queue
        while queue:
            at, _, node = queue[0]
            if at != node.queued:
                heappop(queue)
            elif node.due > at:
                node.queued = node.due
                heapreplace(queue, (node.queued, next(self._number), node))
            else:
                return at
        return inf


class _Clock(trio.abc.Clock):
    """trio's clock for the gossip thread. The default one follows freezegun."""

    def start_clock(self) -> None:
        pass

    def current_time(self) -> float:
        return monotonic()

    def deadline_to_sleep_time(self, deadline: float) -> float:
        return deadline - monotonic()


def host(main: Callable[[], Awaitable[None]]) -> None:
    """Run a `Loop` in this thread until `main`, run by trio in guest mode, returns or raises."""
    loop = Loop()
    outcomes: list[Any] = []

    async def guest() -> None:
        current_loop.set(loop)
        await main()

    trio.lowlevel.start_guest_run(
        guest,
        run_sync_soon_threadsafe=loop.call_guest,
        run_sync_soon_not_threadsafe=loop.tick_guest,
        done_callback=outcomes.append,
        clock=_Clock(),
    )
    loop.run(lambda: bool(outcomes))
    outcomes[0].unwrap()


def _inode(sock: socket.socket) -> int:
    """Return the socket's inode number, which reveals descriptor reuse, or 0 if unavailable."""
    try:
        return os.fstat(sock.fileno()).st_ino
    except OSError:
        return 0


def _call_all(functions: list[Callable[[], object]]) -> None:
    errors: list[BaseException] = []
    for function in functions:
        try:
            function()
        except BaseException as error:  # the remaining functions must still run
            errors.append(error)
    if errors:
        raise errors[0]


current_loop: trio.lowlevel.RunVar[Loop | None] = trio.lowlevel.RunVar("gossipgroups.loop", default=None)
"""The loop that hosts this trio run, or `None` in other trio runs."""


def call_in(token: trio.lowlevel.TrioToken, function: Callable[[], object]) -> None:
    """Call a function in a trio run: immediately if it is the current run, otherwise soon.

    Does nothing if that run has finished.
    """
    try:
        current = trio.lowlevel.current_trio_token()
    except RuntimeError:  # called outside of any trio run
        current = None
    if current is token:
        function()
    else:
        call_soon(token.run_sync_soon, function)


def call_soon(enter: Enter, function: Callable[[], object]) -> None:
    """Schedule a function in another event loop, unless it finished. The gossip loop batches these calls."""
    try:
        loop = current_loop.get()
    except RuntimeError:  # called outside of any trio run
        loop = None
    if loop is not None and not loop.is_over:
        loop.call_in_loop(enter, function)
    else:
        with suppress(RuntimeError):  # the target loop has finished
            enter(function)


async def call_when_readable(sock: socket.socket, function: Callable[[], object]) -> None:
    """Call a function whenever a socket is readable, until it raises or this is cancelled.

    The gossip loop calls it directly. A wait through trio would also wake trio's I/O thread, twice.
    """
    loop = current_loop.get()
    if loop is None:  # the application's own trio run
        while True:
            await trio.lowlevel.wait_readable(sock)
            function()
    errors: list[Exception] = []
    failed = trio.Event()

    def call() -> None:
        try:
            function()
        except Exception as error:
            errors.append(error)
            failed.set()

    loop.watch(sock, EVENT_READ, call)
    try:
        await failed.wait()
    finally:
        loop.forget(sock)
    raise errors[0]


def threadsafe_scheduler() -> Callable[[Callable[[], object]], None]:
    """Return a thread-safe function that schedules calls in the current trio run."""
    if (loop := current_loop.get()) is not None:
        return loop.call
    # Without the caller's context, a thread that such a call starts would escape from a simulated program.
    token, context = trio.lowlevel.current_trio_token(), copy_context()
    return lambda function: token.run_sync_soon(partial(context.run, function))
