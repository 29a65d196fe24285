"""The simulated versions of the standard library's locks, threads, signals and exit handlers.

Only the lowest layer is replaced: events, conditions, timers, queues and executors are built on it. Each
function here receives the original as its first argument. `patching` installs them.
"""

import atexit
import logging
import os
import queue
import signal
import socket
import sys
import threading
import traceback
from collections.abc import Callable
from concurrent import futures
from functools import partial
from math import inf
from typing import Any

import trio

from gossipgroups.process.green_threads import Signal, new_signal
from gossipgroups.process.stacks import package_of
from gossipgroups.testing.threads import python_internals
from gossipgroups.testing.threads.guards import REFUSED_FUNCTIONS, REFUSED_METHODS, refuse, refuse_call
from gossipgroups.testing.threads.program import ThreadedProgram, current_program
from gossipgroups.testing.threads.turns import VirtualThread, here, outside, wait_until


def _in_program(simulated: Callable[..., Any]) -> Callable[..., Any]:
    """Call a function with the program instead of the original, but only in a simulated thread."""

    def call(real: Any, /, *args: Any, **kwargs: Any) -> Any:
        program = _program() if here.thread is not None else None
        return real(*args, **kwargs) if program is None else simulated(program, *args, **kwargs)

    return call


def _program() -> ThreadedProgram | None:
    """Return the caller's program, even if a thread has entered another context."""
    return current_program.get() if here.thread is None else here.thread.group.context[current_program]


# Locks, threads and executors.


class Lock:
    """A fair lock that waits in virtual time. Outside the simulation, it is an ordinary lock."""

    def __init__(self) -> None:
        self._real = python_internals.new_lock()
        self._waiters: list[VirtualThread] = []

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:  # noqa: D102
        if here.simulation is None or not blocking or timeout == 0:
            return self._real.acquire(blocking, timeout)
        if (not self._waiters or here.thread is None) and self._real.acquire(False):
            return True
        try:
            return wait_until(self._take, None if timeout < 0 else timeout, self._waiters)
        finally:
            self._wake_next()

    def release(self) -> None:  # noqa: D102
        self._real.release()
        self._wake_next()

    def _take(self) -> bool:
        return self._waiters[0] is here.thread and self._real.acquire(False)

    def _wake_next(self) -> None:
        if not self._real.locked():
            for waiter in self._waiters[:1]:
                waiter.wake()

    def __getattr__(self, name: str) -> Any:
        return getattr(object.__getattribute__(self, "_real"), name)

    __enter__ = acquire

    def __exit__(self, *exc_info: object) -> None:
        self.release()


def _new_signal(real: object) -> Signal:
    lock = Lock()
    lock.acquire()
    return lock.release, lambda timeout: lock.acquire(timeout=-1 if timeout is None else timeout)


def _start(real: Any, thread: threading.Thread) -> None:
    program = _program()
    if program is None or thread.ident is not None:
        with outside():
            real(thread)
    elif not program.group.is_killed:
        VirtualThread(program.group, thread)
    elif here.thread is not None:
        here.thread.die()


def _simulated(thread: threading.Thread) -> VirtualThread | None:
    return here.simulation.threads.get(thread)  # type: ignore[union-attr]


def _join(real: Any, thread: threading.Thread, timeout: float | None = None) -> None:
    other = _simulated(thread)
    if other is not None and other is not here.thread:
        wait_until(lambda: not other.is_alive, timeout, other.joiners)
        return
    if other is None and here.thread is not None and thread.is_alive():
        refuse(f"thread {thread.name!r} was started outside the simulation; start it inside the program")
    with outside():
        real(thread, timeout)


def _is_alive(real: Any, thread: threading.Thread) -> Any:
    return real(thread) if (other := _simulated(thread)) is None else other.is_alive


async def _run_sync(real: Any, function: Callable[..., Any], *args: Any, **options: Any) -> Any:
    """Run a coordinator's seed function, or read its key file, in a simulated thread."""
    if (program := _program()) is None:
        return await real(function, *args, **options)
    return await program.run_in_thread(partial(function, *args), "gossipgroups-worker")


class _NumberedFuture(futures.Future[Any]):
    """Hashed by number instead of by address, so that `wait` and `as_completed` repeat their order."""

    number: int

    def __hash__(self) -> int:
        return self.number


def _create_future(real: Any, future: Any) -> None:
    real(future)
    if type(future) is futures.Future and here.simulation is not None:
        future.__class__, vars(future)["number"] = _NumberedFuture, next(here.simulation.future_numbers)


def _create_executor(real: Any, executor: Any, /, *args: Any, **kwargs: Any) -> None:
    if (program := _program()) is None:  # its threads will be real, so its queue must be too
        with outside():
            real(executor, *args, **kwargs)
    else:
        real(executor, *args, **kwargs)
        program.executors[executor] = None


def _submit(real: Any, executor: Any, /, *args: Any, **kwargs: Any) -> Any:
    if here.thread is not None and (program := _program()) is not None and executor not in program.executors:
        refuse("an executor was created outside the program that uses it; create it inside the program")
    return real(executor, *args, **kwargs)


# The process.


def _log(real: Any, logger: logging.Logger, record: logging.LogRecord) -> None:
    if here.thread is None or not here.thread.group.is_killed:  # a dead process logs nothing
        real(logger, record)


def _getpid(real: Any) -> Any:
    # The standard library and this one detect forks by comparing ids, which the trio thread reads too.
    package = package_of(python_internals.current_frame(2))
    if here.thread is None or package == "gossipgroups" or package in sys.stdlib_module_names:
        return real()
    return here.thread.group.pid


def _get_signal(program: ThreadedProgram, number: int) -> Any:
    return program.signal_handlers.get(number, signal.SIG_DFL)


def _set_signal(program: ThreadedProgram, number: int, handler: Any) -> Any:
    if here.thread is not program.main:
        raise ValueError("signal only works in main thread of the main interpreter")
    previous, program.signal_handlers[number] = _get_signal(program, number), handler
    return previous


def _pause(program: ThreadedProgram) -> None:
    here.thread.wait(inf)  # type: ignore[union-attr]


def _register(real: Any, function: Callable[..., object], /, *args: Any, **kwargs: Any) -> Any:
    # The handlers of the standard library, and those registered on import, belong to the real process.
    callers = [frame for frame, _ in traceback.walk_stack(python_internals.current_frame(2))]
    is_standard = package_of(callers[0]) in sys.stdlib_module_names
    program = _program()
    if here.thread is None or program is None or is_standard or any(map(python_internals.is_import, callers)):
        return real(function, *args, **kwargs)
    program.exit_handlers.append(partial(lambda function: function(*args, **kwargs), function))
    return function


def _unregister(program: ThreadedProgram, function: Callable[..., object], /) -> None:
    program.exit_handlers[:] = [call for call in program.exit_handlers if call.args[0] != function]


SIMULATED_TYPES: dict[object, Callable[[], Any]] = {
    threading.Lock: lambda: Lock,
    queue.SimpleQueue: python_internals.python_simple_queue,
}
"""For each replaced class, a function that returns the simulated one."""

FUNCTIONS: dict[Any, Callable[..., Any]] = {
    new_signal: _new_signal,
    python_internals.new_lock: lambda real: Lock(),
    python_internals.RLock: lambda real: python_internals.python_rlock(),
    **dict.fromkeys(SIMULATED_TYPES, lambda real: SIMULATED_TYPES[real]()()),
    threading.main_thread: _in_program(lambda program: program.main.real),
    threading.enumerate: _in_program(lambda program: list(program.group.threads)),
    threading.active_count: _in_program(lambda program: len(program.group.threads)),
    os.getpid: _getpid,
    socket.gethostname: _in_program(lambda program: program.host),
    signal.signal: _in_program(_set_signal),
    signal.getsignal: _in_program(_get_signal),
    **({signal.pause: _in_program(_pause)} if hasattr(signal, "pause") else {}),
    atexit.register: _register,
    atexit.unregister: _in_program(_unregister),
    **dict.fromkeys(REFUSED_FUNCTIONS, refuse_call),
}
"""Each original and its simulation. They are replaced in every module that has imported them."""

ATTRIBUTES: dict[tuple[Any, str], Callable[..., Any]] = {
    (threading.Thread, "start"): _start,
    (threading.Timer, "start"): _start,  # OpenTelemetry gives it a method that bypasses the one above
    (threading.Thread, "join"): _join,
    (threading.Thread, "is_alive"): _is_alive,
    (futures.Future, "__init__"): _create_future,
    (futures.ThreadPoolExecutor, "__init__"): _create_executor,
    (futures.ThreadPoolExecutor, "submit"): _submit,
    (logging.Logger, "handle"): _log,
    (trio.to_thread, "run_sync"): _run_sync,
    **dict.fromkeys(REFUSED_METHODS, refuse_call),
}
"""Each owner and name, and its simulation. They are replaced only there."""
