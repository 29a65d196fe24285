"""A monotonic clock that stops while its machine is suspended, as on Linux.

trio has one clock per run and no public way to add another, so this module replaces the run's readings and
its heap of deadlines. Code uses the machine's clock while `is_on_machine` is set.
"""

from collections.abc import Callable
from contextvars import ContextVar
from math import inf, nextafter
from types import SimpleNamespace
from typing import Any

import trio

from gossipgroups.transport.turns import Turns

is_on_machine = ContextVar("is_on_machine", default=False)


def with_clock[T](function: Callable[..., T], *, of_machine: bool) -> Callable[..., T]:
    """Return a function that calls `function` with the machine's clock or with the true one."""

    def call(*arguments: Any) -> T:
        token = is_on_machine.set(of_machine)
        try:
            return function(*arguments)
        finally:
            is_on_machine.reset(token)

    return call


def _with_callers_clock(register: Callable[..., Any]) -> Callable[..., Any]:
    return lambda callback, *arguments, **options: register(
        with_clock(callback, of_machine=is_on_machine.get()), *arguments, **options
    )


class MachineClock:
    """Adds the second clock to the current trio run. The network and its wall clocks keep the true time."""

    def __init__(self, network: Any) -> None:
        runner: Any = trio._core._run.GLOBAL_RUN_CONTEXT.runner
        token: Any = trio.lowlevel.current_trio_token()
        self._true_time: Callable[[], float] = runner.clock.current_time
        self._lag, self._stopped_at = 0.0, inf
        self._others, self._own = runner.deadlines, type(runner.deadlines)()
        self._own_scopes: set[trio.CancelScope] = set()
        runner.deadlines = self
        runner.clock.current_time = self._current_time
        # The network runs in its callers' tasks, and callbacks run in the tasks of the network and of trio.
        for owner, name in (network, "wall_time"), (network._udp, "send"), (network._udp.tcp, "_transmit"):
            setattr(owner, name, with_clock(getattr(owner, name), of_machine=False))
        run_sync_soon = _with_callers_clock(token._reentry_queue.run_sync_soon)
        token._reentry_queue = SimpleNamespace(run_sync_soon=run_sync_soon)
        open_connections = network.connections

        def connections(datagrams: Any, config: Any) -> Any:
            opened = open_connections(datagrams, config)
            opened.call_on_change = _with_callers_clock(opened.call_on_change)
            return opened

        network.connections = connections
        bind_socket = network._udp.bind

        def bind(*arguments: Any, **options: Any) -> Any:
            socket = bind_socket(*arguments, **options)
            if is_on_machine.get():  # the network's timers keep the true time, so its own task must wait
                socket.schedule_turns = lambda turn, slack: Turns(socket.readable, turn)
            return socket

        network._udp.bind = bind

    def stop(self) -> None:
        self._stopped_at = self._true_time()

    def resume(self) -> None:
        self._lag, self._stopped_at = self._lag + self._true_time() - self._stopped_at, inf

    def _current_time(self) -> float:
        return self._read(self._true_time()) if is_on_machine.get() else self._true_time()

    def _read(self, true_time: float) -> float:
        return min(true_time, self._stopped_at) - self._lag

    # The interface of trio's `Deadlines`.

    def add(self, deadline: float, scope: trio.CancelScope) -> None:
        if is_on_machine.get():
            self._own_scopes.add(scope)
        (self._own if is_on_machine.get() else self._others).add(deadline, scope)

    def remove(self, deadline: float, scope: trio.CancelScope) -> None:
        (self._own if scope in self._own_scopes else self._others).remove(deadline, scope)
        self._own_scopes.discard(scope)

    def next_deadline(self) -> float:
        # Rounding down would leave the machine's clock just short of its deadline for ever.
        own = nextafter(self._own.next_deadline() + self._lag, inf) if self._stopped_at == inf else inf
        return float(min(own, self._others.next_deadline()))

    def expire(self, now: float) -> bool:
        return bool(self._own.expire(self._read(now)) | self._others.expire(now))
