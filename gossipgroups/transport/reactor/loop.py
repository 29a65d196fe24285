"""The loop of the gossip thread, which lets all nodes of the process take their turns.

After each wait, each node that has something to do takes one turn. So a node that is flooded holds up the
others for one turn at most. Sockets are registered with the selector once, not for each wait.
"""

from __future__ import annotations

import os
import socket
import time
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from errno import EBADF
from functools import partial
from heapq import heapify, heappop, heappush, heapreplace
from itertools import count
from math import inf
from selectors import EVENT_READ, DefaultSelector, SelectorKey
from typing import Any

import trio

from gossipgroups.transport.reactor.turns import Turns
from gossipgroups.transport.tcp.interface import tcp_boundary
from gossipgroups.transport.udp.interface import Datagrams
from gossipgroups.transport.udp.kernel import KernelDatagrams

Enter = Callable[[Callable[[], object]], object]
"""Lets an event loop of another thread call a function. Raises `RuntimeError` if that loop has finished."""

LONGEST_SLEEP = 5.0
"""Seconds after which the loop notices at the latest that the program has closed its file descriptors."""
FRESH = 0.001
"""Seconds for which a socket counts as empty after the selector has found it so. To read it again would take
a twentieth of the time of an idle node."""
CALLS_INTERVAL = 0.005
"""Seconds of turns after which a round is interrupted for calls. With hundreds of busy nodes, a round may
take seconds. A new node must not wait that long for each step of its start."""
OUTGOING_INTERVAL = 0.1
"""The same for results and events. It is longer, as each time wakes another thread."""
MOST_QUEUED = 64
"""How many entries the queue may have, besides two for each node, before outdated ones are removed."""


class SharedTurns(Turns):
    """The turns of one node in the gossip thread, which it shares with others."""

    def __init__(
        self, loop: Loop, datagrams: KernelDatagrams, turn: Callable[[], float], slack: float
    ) -> None:
        super().__init__(datagrams, turn)
        self.datagrams = datagrams
        self.queued = inf
        """The time of its first entry in the loop's queue, infinity without one."""
        self._loop = loop
        self._slack = slack

    @property
    def slack(self) -> float:  # noqa: D102
        return self._slack if self._loop.shared else 0.0

    @property
    def lag(self) -> float:  # noqa: D102
        return self._loop.lag if self._loop.shared else 0.0

    async def wait(self) -> None:  # noqa: D102
        self._loop.add(self)
        try:
            await self.ended.wait()
        finally:
            self.ended.set()
            self._loop.remove(self)

    def read(self) -> None:
        """Take a turn, as datagrams have arrived."""
        self.datagrams.woken = True
        self.take()

    def moved(self) -> None:  # noqa: D102
        if not self.ended.is_set():  # a node that has ended takes no turn, and would stay due for ever
            self._loop.expect(self)


class Loop:
    """Waits for all sockets at once, with one queue of the times at which nodes are due.

    The turns run outside of trio tasks, because a switch of tasks often costs more than the turn itself. The
    thread's trio run is a guest of this loop (`trio.lowlevel.start_guest_run`), so turns may call trio's
    synchronous functions.
    """

    def __init__(self) -> None:
        self.tcp_errors = tcp_boundary()
        self._selector = DefaultSelector()
        self._ready: set[int] = set()
        """The descriptors that are ready in this round, without those that were unregistered since."""
        self._queue: list[tuple[float, int, SharedTurns]] = []
        """A heap of times and nodes. Entries of nodes that have ended, or are now due later, are outdated.
        They are removed when they come to the front."""
        self._number = count()
        self._nodes = 0
        self._now: Callable[[], float] = trio.current_time
        """The clock of the trio run. `run` takes the clock itself, which still works after the run's end."""
        self._calls_at = self._outgoing_at = inf
        """When this round is interrupted next."""
        self.lag: float = 0.0
        """Seconds that the last round took."""
        self._calls: deque[Callable[[], object]] = deque()
        self._outgoing: dict[Enter, list[Callable[[], object]]] = {}
        self._waker, self._wake_receiver = socket.socketpair()
        self._socket_number = _number_of(self._waker)
        self._waker.setblocking(False)
        self._wake_receiver.setblocking(False)
        self._sleeps = False
        """Whether the loop may be waiting, so that a new call must wake it. Only the loop changes this: a
        signal handler may interrupt `call` at any line, and make a call of its own."""
        self._over = False
        self._has_stopped = False
        # Not by `watch`: without this socket nobody can wake the loop, so an error here must end it.
        self._selector.register(self._wake_receiver, EVENT_READ, partial(self._wake_receiver.recv, 4096))

    @property
    def is_over(self) -> bool:
        """Whether the loop has ended, maybe on an error."""
        return self._over

    @property
    def has_lost_descriptors(self) -> bool:
        """Whether the program has closed the file descriptors. Their numbers may now belong to others."""
        is_lost = _number_of(self._waker) != self._socket_number
        return is_lost and self._waker.fileno() >= 0  # looked at last: the loop itself may just close it

    def abandon(self) -> None:
        """Take no more turns, as they would use the descriptors of others. For other threads.

        Returns when the round that goes on has ended, or after a second: the loop may hang at such a one.
        """
        self._over = True
        until = time.monotonic() + 1.0
        while not (self._sleeps or self._has_stopped) and time.monotonic() < until:
            time.sleep(0.001)
        time.sleep(0.05)  # trio's thread for input may be about to wait on a descriptor, and cannot be asked

    @property
    def shared(self) -> bool:
        """Whether there is more than one node."""
        return self._nodes > 1

    def call(self, function: Callable[[], object]) -> None:
        """Call a function in the loop, after those that were given before. May be called from any thread.

        Raises `trio.RunFinishedError` if the loop has ended without calling the function.
        """
        self._calls.append(function)
        if self._over:
            with suppress(ValueError):  # not in the queue any more: `run` has called it at its end
                self._calls.remove(function)
                raise trio.RunFinishedError
        if self._sleeps:
            try:
                self._waker.send(b"\0")
            except BlockingIOError:
                pass  # the socket is full, so the loop wakes up anyway
            except OSError:
                if not self._over:  # the program has closed the socket, so the loop may never wake up
                    raise trio.RunFinishedError from None

    def call_guest(self, function: Callable[[], object]) -> None:
        """Let the trio run go on, as `call` does.

        If the descriptors are lost, the function is kept instead: a trio run that is deleted closes its own.
        """
        try:
            self.call(function)
        except trio.RunFinishedError:
            if not self.has_lost_descriptors:
                raise
            self._calls.append(function)

    def carry(self, enter: Enter, function: Callable[[], object]) -> None:
        """Call a function in another event loop, by the end of this round, unless that loop has finished.

        All functions of a short round wake that loop once. Each time costs two switches between threads,
        which for many nodes would take more time than their turns. Only for the thread of this loop.
        """
        self._outgoing.setdefault(enter, []).append(function)

    def watch(self, sock: socket.socket, events: int, function: Callable[[], object]) -> None:
        """Call a function in each round in which a TCP socket is ready. Only for the thread of this loop.

        If it raises, the socket is watched no more, and all others are.
        """

        def call() -> None:
            try:
                function()
            except Exception as error:
                self.tcp_errors.report(error)
                self.forget(sock)

        self._selector.register(sock, events, call)

    def forget(self, sock: socket.socket) -> None:
        """Watch a socket no more, if it is watched. It must still be open."""
        with suppress(KeyError):
            self._ready.discard(self._selector.unregister(sock).fd)

    def add(self, node: SharedTurns) -> None:
        """Let a node take turns."""
        self._selector.register(node.datagrams.descriptor, EVENT_READ, node.read)
        self._nodes += 1

    def remove(self, node: SharedTurns) -> None:
        """Let a node take no more turns. Its socket must still be open."""
        # To close the socket would not be enough: a child process has it too, between its fork and its exec.
        self._ready.discard(self._selector.unregister(node.datagrams.descriptor).fd)
        self._nodes -= 1
        node.due = node.queued = inf

    def expect(self, node: SharedTurns) -> None:
        """Let a node take a turn at its time `due`."""
        if node.due < node.queued:
            node.queued = node.due
            heappush(self._queue, (node.due, next(self._number), node))
            if len(self._queue) > MOST_QUEUED + 2 * self._nodes:
                self._tidy()

    def run(self, ended: Callable[[], bool]) -> None:
        """Run until `ended` returns true."""
        try:
            self._run_rounds(ended)
        finally:
            # Also after an error: tasks in other trio runs wait for these calls.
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
        while not ended():
            self._sleeps = True  # before it looks at `calls`: one that is added later wakes it
            timeout = 0 if calls else max(0.0, self._next_due() - self._now())
            ready = select(min(timeout, LONGEST_SLEEP))
            self._sleeps = False
            if self._over:
                raise OSError(EBADF, "the program has closed the file descriptors of the gossip thread")
            round_at = self._now()
            self._run_round(ready, round_at, ended)
            self._send_outgoing()
            self.lag = self._now() - round_at

    def _run_round(
        self, ready: list[tuple[SelectorKey, int]], begun: float, ended: Callable[[], bool]
    ) -> None:
        """Let each node that is due or has datagrams take one turn, and make the calls that wait."""
        self._calls_at, self._outgoing_at = begun + CALLS_INTERVAL, begun + OUTGOING_INTERVAL
        self._ready = {key.fd for key, _events in ready}
        # Timers first. Otherwise some nodes would read answers of this very round, and be a step ahead of the
        # others: nodes that start together would join in waves.
        for node in self._due(begun):
            if node.datagrams.descriptor not in self._ready:
                # In a long round, the ack that the node waits for may have come since.
                node.datagrams.is_empty = self._now() - begun < FRESH
                node.take()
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
            with suppress(RuntimeError):  # it has finished
                enter(partial(_call_all, functions))

    def _due(self, now: float) -> list[SharedTurns]:
        """Remove the nodes that are due by now from the queue, and return them."""
        due: list[SharedTurns] = []
        while self._next_due() <= now:
            node = heappop(self._queue)[2]
            node.queued = inf
            due.append(node)
        return due

    def _tidy(self) -> None:
        """Remove outdated entries. Otherwise they might stay for a day, until they come to the front."""
        standing = {entry[2]: entry for entry in self._queue if entry[0] == entry[2].queued < inf}
        self._queue[:] = standing.values()
        heapify(self._queue)

    def _next_due(self) -> float:
        """Returns when the first node is due. Its entry is then at the front of the queue."""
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


def host(main: Callable[[], Awaitable[None]]) -> None:
    """Run a `Loop` in this thread, and an async function in a trio run that is its guest.

    Returns when the function has ended, and raises what it raises.
    """
    loop = Loop()
    outcomes: list[Any] = []

    async def guest() -> None:
        loop_here.set(loop)
        await main()

    trio.lowlevel.start_guest_run(
        guest,
        run_sync_soon_threadsafe=loop.call_guest,
        run_sync_soon_not_threadsafe=loop._calls.append,  # called in this thread, so the loop is awake
        done_callback=outcomes.append,
    )
    loop.run(lambda: bool(outcomes))
    outcomes[0].unwrap()


def _number_of(sock: socket.socket) -> int:
    """Returns what tells an open socket from the next one with its descriptor, 0 where there is nothing."""
    try:
        return os.fstat(sock.fileno()).st_ino
    except OSError:
        return 0


def _call_all(functions: list[Callable[[], object]]) -> None:
    errors: list[BaseException] = []
    for function in functions:
        try:
            function()
        except BaseException as error:  # the others must be called all the same
            errors.append(error)
    if errors:
        raise errors[0]


loop_here: trio.lowlevel.RunVar[Loop | None] = trio.lowlevel.RunVar("gossipgroups.loop", default=None)
"""The loop of which this trio run is a guest, `None` in other trio runs."""


def call_in(token: trio.lowlevel.TrioToken, function: Callable[[], object]) -> None:
    """Call a function in a trio run: at once if it is the current one, otherwise soon.

    Does nothing if that run has finished.
    """
    here: trio.lowlevel.TrioToken | None = None
    with suppress(RuntimeError):  # called outside of any trio run
        here = trio.lowlevel.current_trio_token()
    if here is token:
        function()
    else:
        call_soon(token.run_sync_soon, function)


def call_soon(enter: Enter, function: Callable[[], object]) -> None:
    """Call a function in another event loop soon, unless that has finished.

    From the gossip loop, all functions of a short round go there together.
    """
    loop: Loop | None = None
    with suppress(RuntimeError):  # called outside of any trio run
        loop = loop_here.get()
    if loop is not None and not loop.is_over:
        loop.carry(enter, function)
    else:
        with suppress(RuntimeError):  # it has finished
            enter(function)


def entry_here() -> Callable[[Callable[[], object]], None]:
    """Returns a function with which other threads can call functions in the current trio run."""
    loop = loop_here.get()
    return trio.lowlevel.current_trio_token().run_sync_soon if loop is None else loop.call


def turns_of(datagrams: Datagrams, turn: Callable[[], float], slack: float) -> Turns:
    """Returns the turns of a node: in the gossip thread, those that share its loop."""
    loop = loop_here.get()
    if loop is not None and isinstance(datagrams, KernelDatagrams):
        return SharedTurns(loop, datagrams, turn, slack)
    return Turns(datagrams, turn)
