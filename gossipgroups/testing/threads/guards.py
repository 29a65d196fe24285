"""Refuses what a simulated thread must not do, and warns if it reads a real clock.

`stand_ins` replaces the refused functions. The profile function catches the calls that bypass a stand-in,
such as that of a default argument. It cannot do the whole job, because Python removes it when it raises.
"""

import os
import select
import signal
import socket
import subprocess
import sys
import traceback
import warnings
from multiprocessing.process import BaseProcess
from types import FrameType
from typing import Any

from gossipgroups.process.stacks import package_of
from gossipgroups.testing.threads.python_internals import (
    LockType,
    current_frame,
    is_called_by_debugger,
    start_new_thread,
)
from gossipgroups.testing.threads.turns import here

REFUSED_FUNCTIONS = [
    start_new_thread,
    *(
        getattr(module, name)
        for module, names in (
            (os, "_exit execv execve fork forkpty kill killpg posix_spawn posix_spawnp system"),
            (select, "select"),
            (signal, "alarm pthread_kill raise_signal setitimer sigtimedwait sigwaitinfo"),
            (socket, "getaddrinfo gethostbyaddr gethostbyname gethostbyname_ex getnameinfo"),
        )
        for name in names.split()
        if hasattr(module, name)
    ),
]
"""Functions that wait in real time, or act outside the simulation."""
REFUSED_METHODS = [
    (subprocess.Popen, "__init__"),
    (BaseProcess, "start"),  # only the "fork" method would reach one of the functions
    *(
        (socket.socket, name)
        for name in dir(socket.socket)
        if name.startswith(("accept", "bind", "connect", "recv", "send"))
    ),
]

_REFUSED = {
    *(f"{function.__module__}.{function.__name__}" for function in REFUSED_FUNCTIONS),
    *("poll.poll", "epoll.poll", "kqueue.control", "time.sleep", "SimpleQueue.get"),
    *("_SSLSocket.read", "_SSLSocket.write", "_signal.pause", "_signal.sigwait", "SemLock.acquire"),
}
_CLOCKS = {
    *("datetime.now", "datetime.utcnow"),
    *(f"time.{name}{unit}" for name in ("monotonic", "perf_counter", "time") for unit in ("", "_ns")),
    *("time.clock_gettime", "time.clock_gettime_ns"),
}
_NAMES = {name.partition(".")[2] for name in _REFUSED | _CLOCKS} | {"acquire"}
PACKAGE = "gossipgroups.testing.threads."
_TRUSTED = (PACKAGE, "gossipgroups.testing.clocks", "trio._core._mock_clock", "trio._core._wakeup_socketpair")
"""The modules that connect the threads to the trio run."""


def refuse(reason: str) -> None:
    """Abort the simulation, unless the calling thread is already being killed, and unwind this thread."""
    thread = here.thread
    assert thread is not None  # noqa: S101
    if not thread.group.is_killed:
        frames = [(frame, line) for frame, line in traceback.walk_stack(None) if not _is_trusted(frame)]
        frames.reverse()
        for depth, (frame, _) in enumerate(frames):
            if (library := package_of(frame)) in ("asyncio", "trio"):
                reason = (
                    f"an event loop cannot run in a thread; run its async function in the {library} back end"
                )
                del frames[depth:]
                break
        stack = "".join(traceback.StackSummary.extract(frames).format())
        thread.group.simulation.abort(f"{reason}:\n{stack}")
    thread.die()


def refuse_call(real: Any, /, *args: Any, **kwargs: Any) -> Any:
    """The stand-in for a refused function or method."""
    caller: Any = current_frame()
    while str(caller.f_globals.get("__name__")).startswith(PACKAGE):
        caller = caller.f_back
    if here.thread is not None and not _is_trusted(caller):
        refuse(f"{real.__qualname__} cannot be simulated; mock it in the test")
    return real(*args, **kwargs)


def guard(frame: FrameType, event: str, function: Any) -> None:
    """The profile function of simulated threads."""
    if event != "c_call" or function.__name__ not in _NAMES or here.simulation is None or _is_trusted(frame):
        return
    if is_called_by_debugger(frame):
        return
    name = f"{function.__module__}.{function.__name__}" if function.__module__ else function.__qualname__
    if name in _REFUSED:
        refuse(f"{name} cannot be simulated here; mock it, or create its object inside the program")
    elif name in _CLOCKS:
        _warn(
            f"{name} returns real time here, because it is called through a saved reference that cannot be "
            f"replaced, such as an item of a list; call {name}() directly for virtual time"
        )
    elif isinstance(lock := function.__self__, LockType) and lock.locked() and not _is_standard(frame):
        # A wait for a real `RLock`, or inside a C extension, goes unnoticed.
        _warn("a lock that was created before the simulation waits in real time; create it in the program")


def _warn(message: str) -> None:
    try:
        warnings.warn(message, RuntimeWarning, stacklevel=3)
    except RuntimeWarning as error:  # the program could catch it, and Python would remove the guard
        error.add_note("".join(traceback.format_stack(current_frame(2), 3)).rstrip())
        here.thread.group.on_error(error)  # type: ignore[union-attr]


def _is_trusted(frame: FrameType) -> bool:
    return str(frame.f_globals.get("__name__")).startswith(_TRUSTED)


def _is_standard(frame: FrameType) -> bool:
    return package_of(frame) in sys.stdlib_module_names
