"""Stops gracefully at SIGTERM while the main thread is in a coordinator's block, if nothing handles it.

The program is not interrupted. Another thread stops the coordinators, because the main thread may be blocked,
or may have to run the cleanup of async jobs. That thread then ends the process, as the signal would have.
The exit of the last block waits for that end, so that the program neither goes on nor prints a traceback.

Only the main thread can change a signal's handler, so the default action is restored at the signal.
"""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from types import FrameType
from typing import NoReturn

from gossipgroups.api.exit import stop_before_kill
from gossipgroups.process.futures import Future
from gossipgroups.process.green_threads import NativeLocal, NativeThread, runs_signal_handlers
from gossipgroups.process.logs import logger
from gossipgroups.transport.network import KERNEL, current_network

BLOCK_TIMEOUT = 1.0
"""Seconds for the program to leave its blocks after the stop, which may have woken its `finally` clauses."""
FLUSH_TIMEOUT = 1.0
"""Seconds for writing buffered output, whose reader may be stuck."""
CHAINED_TIMEOUT = 10.0
"""Seconds after which a later handler that has passed the signal on has probably relied on ours."""
INIT_PID = 1
"""The kernel ignores the default action of a signal for this process, as in a container."""


class _State:
    def __init__(self) -> None:
        self.pid = os.getpid()
        self.blocks: list[object] = []
        """The owner of each block that the main thread has entered."""
        self.is_terminating = False
        self.blocks_ended: Future[None] = Future()
        self.c_handler: int | None = None
        """The address of the interpreter's function that calls `_on_sigterm`."""


_state = _State()


def enter_block(owner: object) -> None:
    """Begin a coordinator's block. It counts only in the main thread, and outside simulations."""
    if current_network.get() is not KERNEL or not runs_signal_handlers():
        return
    _state.blocks.append(owner)
    is_unhandled = signal.getsignal(signal.SIGTERM) == signal.SIG_DFL and _c_handler() is None
    if is_unhandled and not _state.is_terminating:
        with suppress(ValueError):  # a subinterpreter has no signals
            signal.signal(signal.SIGTERM, _on_sigterm)
            _state.c_handler = _c_handler()


def leave_block(owner: object) -> Future[None] | None:
    """End a block. If the process is about to end, return a future to wait for, which never completes."""
    if owner not in _state.blocks:
        return None
    _state.blocks.remove(owner)
    if _state.blocks:
        return None
    if not _state.is_terminating:
        _restore_default()
        return None
    _state.blocks_ended.set_result(None)
    return Future()


def is_default(handler: object) -> bool:
    """Return whether a handler of SIGTERM is the default action, or stands in for it."""
    return handler is _on_sigterm or handler == signal.SIG_DFL


def _is_installed() -> bool:
    return signal.getsignal(signal.SIGTERM) is _on_sigterm and _c_handler() == _state.c_handler


def _restore_default() -> None:
    if _is_installed():
        with suppress(ValueError):  # in another thread; without a block, the handler acts as the default
            signal.signal(signal.SIGTERM, signal.SIG_DFL)


def _c_handler() -> int | None:
    """Return the address of the process's real handler of SIGTERM, or `None` for the default action.

    `signal.getsignal` misses the handlers that C code installs, such as uWSGI and `gevent.signal_handler`.
    """
    return _load_getsig()(signal.SIGTERM)


@cache
def _load_getsig() -> Callable[[int], int | None]:
    try:
        import ctypes  # noqa: PLC0415 - some builds of Python lack it

        return ctypes.PYFUNCTYPE(ctypes.c_void_p, ctypes.c_int)(("PyOS_getsig", ctypes.pythonapi))
    except ImportError, AttributeError:
        return lambda number: None


def _on_sigterm(_number: int, _frame: FrameType | None) -> None:
    if signal.getsignal(signal.SIGTERM) is not _on_sigterm:
        # A later handler calls its predecessor. It may have begun the program's own stop, which must go on.
        with suppress(RuntimeError):
            NativeThread(_warn_if_ignored, "gossipgroups-sigterm").start()
        return
    if os.getpid() != INIT_PID:
        # A second signal then works even while the main thread runs no Python code.
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
    is_forked = os.getpid() != _state.pid  # by C code, which skips the fork hooks
    if _state.is_terminating or is_forked or not _state.blocks:
        _kill()
    _state.is_terminating = True
    try:
        # Unlike `threading`, this takes no lock that the interrupted code may hold, and needs no green hub.
        NativeThread(_terminate, "gossipgroups-sigterm").start()
    except RuntimeError:  # the process has reached its thread limit
        _kill()


def _warn_if_ignored() -> None:
    with suppress(TimeoutError):
        Future[None]().result(CHAINED_TIMEOUT)
    logger.warning(
        "the process still runs %(seconds)g s after SIGTERM, which a later signal handler has passed on to "
        "that of a coordinator's block; install that handler before the block, or make it end the process",
        seconds=CHAINED_TIMEOUT,
    )


def _terminate() -> None:
    try:
        stop_before_kill()
        with suppress(TimeoutError):
            _state.blocks_ended.result(BLOCK_TIMEOUT)
        flushed: Future[None] = Future()
        NativeThread(lambda: _flush_output(flushed), "gossipgroups-flush").start()
        flushed.result(FLUSH_TIMEOUT)
    finally:
        _kill()


def _flush_output(flushed: Future[None]) -> None:
    for stream in (sys.stdout, sys.stderr):
        with suppress(Exception):  # it may be closed, broken or `None`
            stream.flush()
    flushed.set_result(None)


def _kill() -> NoReturn:
    """End the process by the signal or, where that has no effect, with the status that a shell reports."""
    if signal.getsignal(signal.SIGTERM) == signal.SIG_DFL:
        os.kill(os.getpid(), signal.SIGTERM)
    os._exit(128 + signal.SIGTERM)


# Forks. A child gets the default action back. Python discards the signals that a child receives before its
# hooks have run, so `Process.terminate` could be lost unless the signal is blocked until then.

_forking = NativeLocal()


def _before_fork() -> None:
    if _state.blocks and _is_installed():
        _forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])


def _restore_mask() -> None:
    if (mask := vars(_forking).pop("mask", None)) is not None:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def _after_fork_in_child() -> None:
    global _state  # noqa: PLW0603
    if _state.is_terminating:  # as when a pool replaces its signalled workers, which would become orphans
        _kill()
    if _state.blocks:
        _restore_default()
    _state = _State()
    _restore_mask()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(
        before=_before_fork, after_in_parent=_restore_mask, after_in_child=_after_fork_in_child
    )
