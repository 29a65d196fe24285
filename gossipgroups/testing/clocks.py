"""Makes `time` and `datetime` report virtual time to simulated programs and their checks, in all back ends.

time-machine cannot do this: it leaves `time.monotonic` alone, and changes the date for every thread.
"""

import datetime
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack
from contextvars import ContextVar
from functools import partial
from pkgutil import resolve_name
from types import BuiltinFunctionType
from typing import Any

from gossipgroups.process.logs import error_hook
from gossipgroups.process.stacks import package_of
from gossipgroups.testing.references import SavedReferences, replace_globals
from gossipgroups.testing.threads.patching import StandIn
from gossipgroups.testing.threads.python_internals import (
    check_clocks,
    current_frame,
    is_called_by_debugger,
    load_time_machine,
    replace_builtin_method,
)
from gossipgroups.testing.threads.turns import VirtualTime, clock_offset, here, outside, wait_until

WALL_TIME_AT_ZERO = 1_700_000_000.0
"""What a correct wall clock shows when trio's clock is at 0."""
YIELD_TIME = 0.001
"""The duration of `time.sleep(0)`, so that a polling loop lets time pass."""

offset_of_checks: ContextVar[Callable[[], float]] = ContextVar("gossipgroups.offset", default=lambda: 0.0)
"""Returns how far a schedule has moved all wall clocks, which its checks and steps see too."""

_TOOLS = {"trio", "_pytest", "pytest_timeout", "hypothesis", "rich"}
"""The packages that run the test or show its progress."""
_WAITING = {"asyncio", "concurrent", "multiprocessing", "queue", "socket", "subprocess", "threading"}
"""Unless threads are simulated, these wait in real time, and would never reach a virtual deadline."""


class Clock(StandIn):
    """Replaces a function that reads the time. Its caller decides which time that is."""

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:  # noqa: D102
        if (run := here.run) is not None and not run.is_closed:
            caller = current_frame().f_back
            package = "" if caller is None else package_of(caller)
            # The error hook identifies a schedule's checks and steps.
            is_simulated = here.simulation or (
                package not in _WAITING and (clock_offset.get() or error_hook.get())
            )
            if is_simulated and package not in _TOOLS:
                if not is_called_by_debugger(caller):
                    if package not in ("logging", "gossipgroups"):  # the log level must not change a run
                        run.on_clock_read()
                    return self._simulated(self.__wrapped__, *args, **kwargs)
                with outside():  # `date.today` reads another clock
                    return self.__wrapped__(*args, **kwargs)
        return self.__wrapped__(*args, **kwargs)

    def __reduce__(self) -> tuple[Any, ...]:
        owner, name = self.__wrapped__.__self__, self.__wrapped__.__name__
        return (getattr, (owner, name)) if isinstance(owner, type) else (resolve_name, (f"time:{name}",))


def _monotonic(real: object = None) -> float:
    return here.run.now()  # type: ignore[union-attr]


def _time(real: object = None) -> float:
    # A simulated thread may have entered another context.
    offset = clock_offset.get() if here.thread is None else here.thread.group.context[clock_offset]
    return WALL_TIME_AT_ZERO + _monotonic() + (offset or offset_of_checks.get())()


def _nanoseconds(clock: Callable[[], float], real: object) -> int:
    return round(clock() * 1e9)


def _now(kind: type[datetime.datetime], tz: datetime.tzinfo | None = None) -> datetime.datetime:
    return kind.fromtimestamp(_time(), tz)


def _convert_time(real: Any, seconds: float | None = None, /) -> Any:
    return real(_time() if seconds is None else seconds)


def _format_time(real: Any, pattern: str, moment: Any = None, /) -> Any:
    return real(pattern, time.localtime() if moment is None else moment)


def _sleep(real: Any, seconds: float, /) -> None:
    if here.simulation is None:
        here.run.real_threads.on_timed_wait(threading.current_thread())  # type: ignore[union-attr]
        real(seconds)
    elif not seconds >= 0:
        raise ValueError("sleep length must be non-negative")
    else:
        wait_until(lambda: False, seconds or YIELD_TIME, [])


def _read_by_id(convert: Callable[[float], float], real: Any, clock: int, /) -> Any:
    for name, read in (("REALTIME", _time), ("MONOTONIC", _monotonic), ("BOOTTIME", _monotonic)):
        if clock == getattr(time, f"CLOCK_{name}", None):
            return convert(read())
    return real(clock)


_FUNCTIONS: dict[str, Callable[..., Any]] = {
    **dict.fromkeys(("monotonic", "perf_counter"), _monotonic),
    **dict.fromkeys(("monotonic_ns", "perf_counter_ns"), partial(_nanoseconds, _monotonic)),
    "time": _time,
    "time_ns": partial(_nanoseconds, _time),
    "clock_gettime": partial(_read_by_id, float),
    "clock_gettime_ns": partial(_read_by_id, lambda seconds: round(seconds * 1e9)),
    **dict.fromkeys(("ctime", "gmtime", "localtime"), _convert_time),
    "strftime": _format_time,
    "asctime": lambda real, *moment: real(*moment or [time.localtime()]),
    "sleep": _sleep,
}
"""By their names in `time`, because they may be mocked while this is imported."""

# freezegun may have substituted a subclass.
_DATETIME, _DATE = (kind for kind in datetime.datetime.__mro__ if kind.__module__.endswith("datetime"))
_METHODS: dict[tuple[type, str], Callable[..., Any]] = {
    (_DATETIME, "now"): _now,
    (_DATETIME, "utcnow"): lambda kind: kind.fromtimestamp(_time(), datetime.UTC).replace(tzinfo=None),
    (_DATE, "today"): lambda kind: kind.fromtimestamp(_time()),
}
"""Replaced inside their classes. Substituting a subclass would break type checks, adapters and pickles."""


class _ClassMethod:
    def __init__(self, real: Any) -> None:
        self._real = real

    def __get__(self, instance: object, owner: type) -> Clock:
        return _replace_method(self._real.__get__(None, owner))


def _replace_method(real: Any) -> Clock:
    simulated = next(function for (_, name), function in _METHODS.items() if name == real.__name__)
    return Clock(real, lambda real, *args, **kwargs: simulated(real.__self__, *args, **kwargs))


_clocks: dict[int, Clock] = {}
_saved = SavedReferences(_clocks, _METHODS, _replace_method)
_users: set[VirtualTime] = set()
_undo = ExitStack()
_lock = threading.Lock()


def _add_clocks() -> None:
    """Add the clocks that are not mocked now. Tried on import and for each simulation."""
    for name, simulated in _FUNCTIONS.items():
        if isinstance(real := getattr(time, name, None), BuiltinFunctionType):
            _clocks.setdefault(id(real), Clock(real, simulated))


_add_clocks()


def use_virtual_clocks(simulation: VirtualTime) -> None:
    """Replace the clocks until this simulation and those of all other threads have ended."""
    with _lock:
        if simulation in _users:
            return
        check_clocks()
        if isinstance(time.time, BuiltinFunctionType):
            load_time_machine()
        _add_clocks()
        unchanged = replace_globals(_clocks)
        if not _users:
            originals = {id(clock): clock.__wrapped__ for clock in _clocks.values()}
            _undo.callback(replace_globals, originals, unchanged)
            _undo.enter_context(_saved.replaced())
            for owner, name in _METHODS:
                _undo.enter_context(replace_builtin_method(owner, name, _ClassMethod))
        _users.add(simulation)
        simulation.on_close.callback(_release, simulation)


def _release(simulation: VirtualTime) -> None:
    with _lock:
        _users.remove(simulation)
        if not _users:
            _undo.close()
