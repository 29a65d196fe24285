"""This package's uses of private names of CPython and Hypothesis, which any release may change.

Nothing is looked up on import, so that the other back ends work on every Python.
"""

import _signal  # type: ignore[import-not-found]
import _socket
import _thread
import ctypes
import gc
import queue
import sys
import sysconfig
import threading
import traceback
from collections.abc import Callable, Iterator
from concurrent.futures import thread as executors
from contextlib import ExitStack, contextmanager, suppress
from functools import cache
from importlib import import_module
from types import ClassMethodDescriptorType, FrameType
from typing import Any

import trio

from gossipgroups.errors import InvalidValue
from gossipgroups.process.stacks import package_of

VERSION = (3, 15)
"""The release that passes `tests/testing/test_threads.py`."""

new_lock, RLock, start_new_thread = _thread.allocate_lock, _thread.RLock, _thread.start_new_thread
LockType = _thread.LockType
current_frame = sys._getframe
SET_SIGNAL, GET_SIGNAL = (_signal, "signal"), (_signal, "getsignal")
GETADDRINFO = (_socket, "getaddrinfo")
"""The owners and names of the functions that the public ones call, however those were imported."""


def check_python() -> None:
    """Raise `InvalidValue` unless threads can be simulated on this interpreter."""
    is_free_threaded = bool(sysconfig.get_config_var("Py_GIL_DISABLED"))
    if sys.implementation.name != "cpython" or sys.version_info[:2] != VERSION or is_free_threaded:
        found = "{} {}.{}".format(sys.implementation.name, *sys.version_info)
        if is_free_threaded:
            found += "t"
        supported = "{}.{}".format(*VERSION)
        raise InvalidValue(
            f"cannot simulate threads on {found}, because that depends on the interpreter's internals; run "
            f"this test on CPython {supported} with the GIL, or upgrade gossipgroups"
        )


def check_clocks() -> None:
    """Raise `InvalidValue` unless the clocks can be replaced safely."""
    setting = sysconfig.get_config_var
    has_assertions = setting("Py_DEBUG") or "--with-assertions" in (setting("CONFIG_ARGS") or "")
    if setting("Py_GIL_DISABLED"):
        build, reason = "free-threaded", "only the GIL protects other threads from the search for clocks"
    elif has_assertions:
        build, reason = "debug", "replacing datetime.now would fail one of its assertions"
    else:
        return
    raise InvalidValue(
        f"cannot simulate time on a {build} build of Python {sysconfig.get_python_version()}, because "
        f"{reason}; run this test on a standard build"
    )


def python_rlock() -> Any:
    """Return a reentrant lock that is built on `threading`'s plain lock."""
    return vars(threading)["_PyRLock"]()


def python_simple_queue() -> Any:
    """Return the class of a `SimpleQueue` that is built on `threading`'s semaphore."""
    return vars(queue)["_PySimpleQueue"]


def start_detached(thread: threading.Thread, on_error: Callable[[threading.Thread], object]) -> None:
    """Start a thread that cannot keep the interpreter alive, whatever its `daemon` attribute says.

    `on_error` replaces `threading.excepthook`, and is called while the exception is being handled.
    """
    vars(thread)["_invoke_excepthook"] = on_error
    is_daemon, thread.daemon = thread.daemon, True
    thread.start()
    vars(thread)["_daemonic"] = is_daemon


def abandon(thread: threading.Thread) -> None:
    """Keep the interpreter's exit from joining a thread, as it does with those of executors."""
    vars(executors)["_threads_queues"].pop(thread, None)


def frame_of(ident: int | None) -> FrameType | None:
    """Return the innermost frame of a thread."""
    return sys._current_frames().get(ident or 0)


def threads_of(executor: executors.ThreadPoolExecutor) -> list[threading.Thread]:
    """Return the threads that an executor has started."""
    return list(getattr(executor, "_threads", ()))


def is_waiting_for_thread(thread: threading.Thread) -> bool:
    """Return whether a sleeping thread waits for an event, a queue or trio, rather than for I/O."""
    frame = frame_of(thread.ident)
    if frame is None or package_of(frame) in ("threading", "queue"):
        return True
    into_trio = trio.from_thread.run.__code__, trio.from_thread.run_sync.__code__
    return any(caller.f_code in into_trio for caller, _ in traceback.walk_stack(frame))


def is_in_timed_wait(thread: threading.Thread) -> bool:
    """Return whether a thread is waiting for a condition, event or queue with a timeout."""
    frame = frame_of(thread.ident)
    if frame is None or frame.f_code is not threading.Condition.wait.__code__:
        return False
    return frame.f_locals.get("timeout") is not None


def is_interpreter_lock(address: int) -> bool:
    """Return whether an address is in CPython's static state, which has the GIL but no program's locks."""
    try:
        find_symbol = ctypes.pythonapi["dladdr"]
    except AttributeError:  # a static build
        return False
    info = (ctypes.c_char_p * 4)()  # a Dl_info, whose third field is the symbol's name
    is_found = find_symbol(ctypes.c_void_p(address), info)
    return bool(is_found and info[2] == b"_PyRuntime")


@contextmanager
def replace_builtin_method(owner: type, name: str, wrap: Callable[[Any], object]) -> Iterator[None]:
    """Wrap a class method of a type that is written in C, which `setattr` refuses."""
    if not isinstance(real := vars(owner)[name], ClassMethodDescriptorType):
        yield  # a method that is written in Python reads `time.time`
        return

    def assign(value: object) -> None:
        gc.get_referents(vars(owner))[0][name] = value
        ctypes.pythonapi.PyType_Modified(ctypes.py_object(owner))

    assign(wrapper := wrap(real))  # noqa: F841 - the type's cache borrows it until that is reset
    try:
        yield
    finally:
        assign(real)


@cache
def load_time_machine() -> None:
    """Load time-machine's extension if it is installed. It would crash on finding a clock replaced."""
    with suppress(ImportError):
        import_module("_time_machine")


def share_hypothesis_example(cleanup: ExitStack) -> None:
    """Let `note`, `event` and `draw` find the calling thread's example from any thread, until `cleanup`.

    If these names change, those functions raise again that they were called outside a test.
    """
    for module, name in (("control", "_current_build_context"), ("reporting", "reporter")):
        variable: Any = getattr(sys.modules.get(f"hypothesis.{module}"), name, None)
        if hasattr(variable, "default") and hasattr(variable, "value"):
            cleanup.callback(setattr, variable, "default", variable.default)
            variable.default = variable.value


def is_import(frame: FrameType) -> bool:
    """Return whether a frame belongs to the import system."""
    return frame.f_globals.get("__name__") == "importlib._bootstrap"


def is_debugger(frame: FrameType) -> bool:
    """Return whether a frame belongs to pdb, or to pydevd, on which debugpy and PyCharm are built."""
    package = package_of(frame).lstrip("_")
    return package in ("bdb", "pdb", "debugpy") or package.startswith(("pydevd", "pydev_"))


def is_called_by_debugger(frame: FrameType | None) -> bool:
    """Return whether a frame is a debugger's, or was called by one through the standard library alone."""
    while frame is not None and not is_debugger(frame):
        frame = frame.f_back if package_of(frame) in sys.stdlib_module_names else None
    return frame is not None


def interrupt(ident: int, error: type[BaseException]) -> None:
    """Raise an exception in a thread, at its next bytecode."""
    ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(ident), ctypes.py_object(error))
