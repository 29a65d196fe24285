"""The operations on signals that Python offers only in C. Each does nothing where its function is missing."""

__lazy_modules__ = ["ctypes"]  # some builds of Python lack it

import ctypes
import os
import signal
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar
from functools import cache, partial
from typing import NoReturn


def address_of_handler(number: int) -> int | None:
    """Return the address of the process's real handler of a signal, or `None` for the default action.

    `signal.getsignal` misses the handlers that C code installs, such as uWSGI and `gevent.signal_handler`.
    """
    return _load_getsig()(number)


@cache
def _load_getsig() -> Callable[[int], int | None]:
    try:
        return ctypes.PYFUNCTYPE(ctypes.c_void_p, ctypes.c_int)(("PyOS_getsig", ctypes.pythonapi))
    except ImportError, AttributeError:
        return lambda number: None


def raise_after_exit(number: int) -> None:
    """End the process by a signal once Python has finalised, which closes files and removes its handlers.

    `atexit` runs too early for that. `__cxa_atexit`, of the Itanium C++ ABI, can pass an argument to `raise`.
    """
    with suppress(ImportError, AttributeError, OSError, TypeError):
        libc = ctypes.CDLL(None)
        libc["__cxa_atexit"](libc["raise"], ctypes.c_void_p(number), None)


def ignore_during_finalisation(number: int) -> None:
    """Keep a signal from ending the process before Python has closed its files. Call this after `atexit`.

    Python removes its handlers first, but leaves a signal ignored. It releases the main thread's context
    after the modules, which restores the default action in time for `raise_after_exit`.
    """
    with suppress(ImportError, AttributeError, ValueError):
        _held_until_the_end.set(_CallWhenReleased(_prepare_default(number)))
        signal.signal(number, signal.SIG_IGN)


class _CallWhenReleased:
    def __init__(self, function: Callable[[], object]) -> None:
        self._function = function

    def __del__(self) -> None:
        self._function()


_held_until_the_end: ContextVar[_CallWhenReleased] = ContextVar("gossipgroups.end")


def _prepare_default(number: int) -> Callable[[], object]:
    """Return a function that restores a signal's default action, in any thread and without any module."""
    return partial(ctypes.pythonapi["PyOS_setsig"], int(number), None)


def die_of(number: int) -> NoReturn:
    """End the process by a signal or, as PID 1, with the status that a shell reports for it."""
    with suppress(ImportError, AttributeError):
        _prepare_default(number)()
        os.kill(os.getpid(), number)
    os._exit(128 + number)
