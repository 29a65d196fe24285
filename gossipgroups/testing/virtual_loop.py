"""A virtual-time asyncio event loop that runs as a trio task.

Tasks, futures, timers, locks, queues and timeouts work as usual. I/O methods raise `NotImplementedError`,
because the operating system runs in real time.
"""

from __future__ import annotations

import asyncio
import sys
import threading
from collections.abc import Callable, Coroutine
from contextvars import Context
from heapq import heappop, heappush
from itertools import count
from math import inf
from typing import Any, TypeVar, TypeVarTuple

import sniffio  # a dependency of trio
import trio

T = TypeVar("T")
Ts = TypeVarTuple("Ts")

NEED_REAL_TIME = (
    *("run_in_executor", "getaddrinfo", "getnameinfo", "add_reader", "add_writer"),
    *("create_connection", "create_server", "create_datagram_endpoint", "create_unix_connection"),
    *("create_unix_server", "connect_read_pipe", "connect_write_pipe", "subprocess_exec", "subprocess_shell"),
    *("sock_connect", "sock_accept", "sock_recv", "sock_recv_into", "sock_recvfrom", "sock_sendall"),
    *("sock_sendto", "sock_sendfile", "sendfile", "start_tls"),
)
"""Event loop methods that wait on the operating system or on other threads."""


class VirtualLoop(asyncio.BaseEventLoop):
    """The event loop of one program. It makes progress only during a call to `drive`."""

    def __init__(self) -> None:
        super().__init__()
        self._trio = trio.lowlevel.current_trio_token()
        self._clock = trio.lowlevel.current_clock()
        self._thread = threading.get_ident()
        self._ready: list[asyncio.Handle] = []
        self._timers: list[tuple[float, int, asyncio.TimerHandle]] = []
        self._sequence = count()
        self._sleep = trio.CancelScope()
        self._unpaused = trio.Event()
        self._unpaused.set()

    def pause(self) -> None:
        """Suspend the program, like SIGSTOP."""
        if self._unpaused.is_set():
            self._unpaused = trio.Event()

    def resume(self) -> None:
        """Resume a paused program."""
        self._unpaused.set()

    async def drive(self, main: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine to completion. Cancelling this call freezes the loop."""
        task = self.create_task(main)
        while not task.done():
            await self._unpaused.wait()
            self._call_ready()
            if self._ready or task.done():
                await trio.lowlevel.checkpoint()
                continue
            with trio.CancelScope(deadline=self._timers[0][0] if self._timers else inf) as self._sleep:
                await trio.sleep_forever()
        return task.result()

    async def shut_down(self) -> None:
        """Cancel the remaining tasks and close the loop, as `asyncio.run` does on exit."""
        self.resume()
        while remaining := asyncio.all_tasks(self):
            for task in remaining:
                task.cancel()
            await self.drive(_wait_for(remaining))
        await self.drive(self.shutdown_asyncgens())
        self.close()

    def _call_ready(self) -> None:
        """Run the callbacks that are due. Any that they schedule run in the next iteration."""
        while self._timers and self._timers[0][0] <= self.time():
            self._ready.append(heappop(self._timers)[2])
        ready, self._ready = self._ready, []
        hooks = sys.get_asyncgen_hooks()
        # As in `BaseEventLoop.run_forever`. Without these hooks, async generators are never finalised.
        sys.set_asyncgen_hooks(self._asyncgen_firstiter_hook, self._asyncgen_finalizer_hook)  # type: ignore[attr-defined]
        asyncio._set_running_loop(self)
        library, sniffio.thread_local.name = sniffio.thread_local.name, "asyncio"  # for anyio and others
        try:
            for handle in ready:
                if not handle.cancelled():
                    handle._run()
        finally:
            sniffio.thread_local.name = library
            asyncio._set_running_loop(None)
            sys.set_asyncgen_hooks(*hooks)

    # Virtual-time overrides of `asyncio.BaseEventLoop`.

    def time(self) -> float:  # noqa: D102
        return self._clock.current_time()

    def is_running(self) -> bool:  # noqa: D102
        return asyncio._get_running_loop() is self

    def call_soon(  # noqa: D102
        self, callback: Callable[[*Ts], object], *args: *Ts, context: Context | None = None
    ) -> asyncio.Handle:
        self._check_open()
        handle = asyncio.Handle(callback, args, self, context)
        self._add(handle)
        return handle

    def call_soon_threadsafe(  # noqa: D102
        self, callback: Callable[[*Ts], object], *args: *Ts, context: Context | None = None
    ) -> asyncio.Handle:
        if threading.get_ident() == self._thread:
            return self.call_soon(callback, *args, context=context)
        self._check_open()
        handle = asyncio.Handle(callback, args, self, context)
        self._trio.run_sync_soon(self._add, handle)
        return handle

    def call_at(  # noqa: D102
        self, when: float, callback: Callable[[*Ts], object], *args: *Ts, context: Context | None = None
    ) -> asyncio.TimerHandle:
        self._check_open()
        handle = asyncio.TimerHandle(when, callback, args, self, context)
        heappush(self._timers, (when, next(self._sequence), handle))
        self._sleep.deadline = min(self._sleep.deadline, when)
        return handle

    def call_later(  # noqa: D102
        self, delay: float, callback: Callable[[*Ts], object], *args: *Ts, context: Context | None = None
    ) -> asyncio.TimerHandle:
        return self.call_at(self.time() + delay, callback, *args, context=context)

    def add_signal_handler(self, sig: int, callback: Callable[[*Ts], object], *args: *Ts) -> None:
        """Do nothing, because simulated programs receive no signals."""

    def remove_signal_handler(self, sig: int) -> bool:
        """Do nothing."""
        return False

    def _check_open(self) -> None:
        if self.is_closed():
            raise RuntimeError("the event loop is closed: its program has exited")

    def _add(self, handle: asyncio.Handle) -> None:
        self._ready.append(handle)
        self._sleep.cancel()

    def _timer_handle_cancelled(self, handle: asyncio.TimerHandle) -> None:
        """Do nothing: a cancelled timer is discarded when it expires."""


async def _wait_for(tasks: set[asyncio.Task[Any]]) -> None:
    await asyncio.gather(*tasks, return_exceptions=True)


def _refuse(name: str) -> Callable[..., Any]:
    def refuse(self: VirtualLoop, *args: Any, **kwargs: Any) -> Any:
        raise NotImplementedError(
            f"{name} requires real time, but this program runs in virtual time; mock it in the test"
        )

    return refuse


for _name in NEED_REAL_TIME:
    setattr(VirtualLoop, _name, _refuse(_name))
