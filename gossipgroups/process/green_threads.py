"""Support for monkey-patching by gevent or eventlet. Imports neither unless it has already patched Python.

The gossip thread and its workers stay native, with native sockets, so that a blocked hub does not stall
failure detection. The application's code runs in the kind of thread that `threading` starts.

Green locks are unsafe across native threads. The two sides therefore share only native locks, which are never
held across a green switch, and a native thread reaches green ones only through their `Hub`.

With `patch_all(thread=False)`, the application's code runs in native threads, as it does without a patch. If
httpx2 is installed, eventlet's resolver imports it, and eventlet's patch then logs a harmless
`AttributeError`, unless `EVENTLET_NO_GREENDNS=yes` is set. The trio API is a poor fit, because `trio.run`
blocks the hub, which delays log records and SRV lookups.
"""

__lazy_modules__ = ["outcome"]  # it comes with trio

import builtins
import os
import sys
import threading
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar
from functools import cache, partial
from importlib import import_module
from importlib.util import find_spec
from math import inf
from types import MethodType, ModuleType
from typing import TYPE_CHECKING, Any

from outcome import capture

from gossipgroups.process.clocks import monotonic

if TYPE_CHECKING:
    import socket

Signal = tuple[Callable[[], object], Callable[[float | None], object]]

MAX_WAIT = 3600.0
"""Seconds in each slice of an endless wait. Without a timer, gevent would report a deadlock (`LoopExit`)."""
SIGNAL_INTERVAL = 0.5
"""Seconds in each slice of the main thread's waits.

Only that thread runs signal handlers, but it is not woken if the kernel delivers a signal to another one.
"""
PARKED_PAUSE = 0.001
"""Seconds of pause when a parked thread is woken again. Its socket may stay readable and spin the hub."""

_PATCHERS = (
    ("gevent", "gevent.monkey", "is_module_patched"),
    ("eventlet", "eventlet.patcher", "is_monkey_patched"),
)


def patcher(modules: tuple[str, ...] = ("select", "socket", "thread", "threading", "queue")) -> str | None:
    """Return the name of the library that has patched one of these modules, if any."""
    for library, module, function in _PATCHERS:
        is_patched = getattr(sys.modules.get(module), function, None)
        if is_patched is not None and any(map(is_patched, modules)):
            return library
    return None


def thread_patcher() -> str | None:
    """Return the name of the library that makes `threading` start green threads, if any."""
    return patcher(("thread", "threading"))


# The unpatched standard library.


def native(name: str) -> Any:
    """Return an unpatched module: `_thread`, `queue`, `select`, `selectors`, `socket` or `time`."""
    library = patcher()
    return sys.modules.get(name) or import_module(name) if library is None else _unpatched(library, name)


def load_native_modules() -> None:
    """Load the unpatched modules in advance, because eventlet does so in a way that is not thread-safe."""
    for name in ("_thread", "queue", "select", "selectors", "socket", "time"):
        native(name)


@cache
def _unpatched(library: str, name: str) -> Any:
    module = ModuleType(f"{__name__}.{name}")
    if name in ("selectors", "socket"):
        # Their functions look up patched globals, for example to wrap an accepted socket, so load a copy.
        def load(wanted: str, *arguments: Any) -> Any:
            return native(wanted) if wanted == "select" else __import__(wanted, *arguments)

        spec: Any = find_spec(name)
        sys.modules[module.__name__] = module  # `socket` looks itself up to define its enumerations
        vars(module)["__builtins__"] = {**vars(builtins), "__import__": load}
        exec(spec.loader.get_code(name), vars(module))  # noqa: S102 - the standard library's code
    elif library == "gevent":
        vars(module).update(vars(import_module(name)), **sys.modules["gevent.monkey"].saved.get(name, {}))
    else:
        return sys.modules["eventlet.patcher"].original(name)
    return module


def native_socket(family: int, kind: int) -> socket.socket:
    """Open an unpatched socket. A green one would create a hub in each native thread that uses it."""
    sock: socket.socket = native("socket").socket(family, kind)
    return sock


def import_trio() -> None:
    """Under a patch, import trio now, because it needs names in `select` and `socket` that patches remove."""
    if patcher() is not None and "trio" not in sys.modules:
        for name in ("ssl", "subprocess"):  # trio imports them, and they must see the patched modules
            import_module(name)
        patched = {name: import_module(name) for name in ("select", "socket")}
        sys.modules.update({name: native(name) for name in patched})
        try:
            import_module("trio")
        finally:
            sys.modules.update(patched)


NativeLocal: Any = native("_thread")._local
"""`threading.local` for native threads. eventlet's replacement mixes up their values."""


class NativeThread:
    """The part of `threading.Thread` that the gossip thread and trio's workers use. Always a daemon."""

    def __init__(self, target: Callable[[], object], name: str, **_options: object) -> None:
        self._target = target
        self.name = name
        self.ident: int | None = None

    def start(self) -> None:
        """Start the thread. Raises `RuntimeError` at the system's thread limit."""
        self.ident = native("_thread").start_new_thread(self._target, ())


def replace_run(thread: Any, run: Callable[[], object]) -> None:
    """Replace a thread's `run` with a bound method, because Sentry calls its function with the thread."""
    vars(thread)["run"] = MethodType(lambda _thread: run(), thread)


# Reaching green threads from native ones.


def _gevent_waker(loop: Any, function: Callable[[], object]) -> Callable[[], object]:
    """Return a function with which any thread can make a gevent loop call `function`.

    `run_callback_threadsafe` changes libev's count of watchers from the calling thread. A race with the hub
    corrupts that count for good, and waits then raise `LoopExit`. So the default loop gets its own watcher.
    The optional CFFI loops cannot have one, because they stop a watcher that Ctrl-C interrupts.
    """
    is_default_loop = type(loop).__module__ == "gevent.libev.corecext"
    if not is_default_loop:
        return partial(loop.run_callback_threadsafe, function)
    watcher = loop.async_(ref=False)
    watcher.start(loop.run_callback, function)
    wake: Callable[[], object] = watcher.send
    return wake


class Hub:
    """The scheduler of one native thread's green threads."""

    def __init__(self, library: str, scheduler: Any) -> None:
        self.scheduler = scheduler
        self._pid = os.getpid()
        self._calls: deque[Callable[[], object]] = deque()
        self._sockets: tuple[Any, ...] = ()
        self._wake: Callable[[], object]
        if library == "gevent":
            self._spawn = import_module("gevent").spawn
            self._semaphore = import_module("gevent.lock").Semaphore
            self._wake = _gevent_waker(scheduler.loop, self._run_calls)
        else:
            self._spawn = import_module("eventlet").spawn_n
            self._semaphore = import_module("eventlet.semaphore").Semaphore
            self._sockets = receiver, sender = native("socket").socketpair()
            receiver.setblocking(False)
            sender.setblocking(False)
            self._wake = partial(sender.send, b"\0")
            import_module("eventlet.hubs").notify_opened(receiver.fileno())
            # Not a green thread: in a forked child, it would remove the socket from the parent's epoll set.
            scheduler.add(
                scheduler.READ, receiver.fileno(), self._on_readable, lambda error: None, lambda: None
            )

    def spawn(self, function: Callable[..., object], *arguments: object) -> None:
        """Call a function in a new green thread. Any thread may call this, and it never blocks."""
        self._call(partial(self._spawn, in_this_process(partial(function, *arguments))))

    def new_signal(self) -> Signal:
        """Like the function of that name, for a green thread of this hub."""
        semaphore = self._semaphore(0)
        return partial(self._call, semaphore.release), partial(_acquire, semaphore)

    def close(self) -> None:
        """Close the sockets that wake the hub."""
        for sock in self._sockets:
            sock.close()

    __del__ = close

    def _call(self, function: Callable[[], object]) -> None:
        if os.getpid() == self._pid:
            self._calls.append(function)
            with suppress(BlockingIOError):  # the socket is full, so the hub wakes up anyway
                self._wake()

    def _on_readable(self, _descriptor: int) -> None:
        receiver, _ = self._sockets
        with suppress(OSError):  # a spurious wakeup, or the socket was closed after a fork
            receiver.recv(4096)
        self._run_calls()

    def _run_calls(self) -> None:
        while self._calls and os.getpid() == self._pid:
            self._calls.popleft()()


_state = NativeLocal()
application_hub: ContextVar[Hub | None] = ContextVar("gossipgroups.application_hub", default=None)
"""In the gossip thread and its workers, the `threading_hub` of the thread that started them."""


def _current_hub(library: str) -> Hub:
    scheduler = import_module("gevent" if library == "gevent" else "eventlet.hubs").get_hub()
    hub: Hub | None = getattr(_state, "hub", None)
    if hub is None or hub.scheduler is not scheduler:
        hub = _state.hub = Hub(library, scheduler)
    return hub


def threading_hub() -> Hub | None:
    """Return the hub that runs the threads that the caller starts, or `None` if they are native."""
    library = thread_patcher()
    return None if library is None else _current_hub(library)


def _waiting_hub() -> Hub | None:
    """Return the hub to which the caller must yield while it waits, or `None` if it must block its thread."""
    library = patcher()
    if library is None:
        return None
    current = sys.modules["greenlet"].getcurrent()
    is_main = native("_thread").get_ident() == _main_thread
    if not (is_main or current.parent is not None or hasattr(_state, "hub")):
        return None  # a plain native thread, which would leak a hub
    hub = _current_hub(library)
    # A signal handler may run in the hub's own greenlet, which cannot yield.
    return None if current is getattr(hub.scheduler, "greenlet", hub.scheduler) else hub


def hub_of_green_thread() -> Hub | None:
    """Return the caller's hub, unless the caller is that hub, a main greenlet or a native thread."""
    if patcher() is None or sys.modules["greenlet"].getcurrent().parent is None:
        return None
    return _waiting_hub()


def new_signal() -> Signal:
    """Return a function that any thread may call once, and one that waits for that call or a timeout.

    Under a patch, the wait blocks only the calling green thread.
    """
    if (hub := _waiting_hub()) is not None:
        return hub.new_signal()
    lock = native("_thread").allocate_lock()
    lock.acquire()
    return lock.release, partial(_acquire, lock)


def when_free(lock: threading.RLock) -> threading.RLock:
    """Run signal handlers while another thread holds a lock, and return the lock for a `with` statement.

    Only the lock's own context manager releases it wherever a signal handler raises.
    """
    if runs_signal_handlers() and not lock._is_owned():  # type: ignore[attr-defined]
        try:
            _acquire(lock, None)
            lock.release()
        except BaseException:
            with suppress(RuntimeError):  # it was not acquired
                lock.release()
            raise
    return lock


def _acquire(lock: Any, timeout: float | None) -> None:
    """Wait for a lock or semaphore, or until the timeout."""
    interval = SIGNAL_INTERVAL if runs_signal_handlers() else MAX_WAIT
    remaining = inf if timeout is None else timeout
    deadline = monotonic() + remaining
    while not lock.acquire(timeout=min(remaining, interval)) and remaining > interval:
        remaining = max(0.0, deadline - monotonic())


def runs_signal_handlers() -> bool:
    """Return whether the caller is the main thread, or one of the application's green threads in it."""
    if sys.is_finalizing():  # `sys.modules` may be empty
        return False
    is_ours = bool(_green_threads) and sys.modules["greenlet"].getcurrent() in _green_threads
    return native("_thread").get_ident() == _main_thread and not is_ours


def main_thread_id() -> int:
    """Return the id of the native thread that runs signal handlers."""
    return _main_thread or 0


def relayed(function: Callable[..., object]) -> Callable[..., object]:
    """Wrap a function that uses the caller's `threading` objects, so that native threads can call it."""
    hub = threading_hub()
    return function if hub is None else partial(hub.spawn, function)


def call_in_application[T](function: Callable[[], T]) -> T:
    """Call a function from a worker of the gossip thread: in a green thread, if the application's are."""
    hub = application_hub.get()
    if hub is None:
        return function()
    outcomes = native("queue").SimpleQueue()
    hub.spawn(lambda: outcomes.put(capture(function)))
    result: T = outcomes.get().unwrap()
    return result


# Forks. Unlike native threads, green threads survive them.

# Another thread may import this module. Under a patch, `threading` has the ids of greenlets instead.
_main_thread: int | None = (
    native("_thread").get_ident() if thread_patcher() else threading.main_thread().ident
)
_green_threads: set[Any] = set()
"""The running greenlets that this library started."""
_inherited: dict[Any, bool] = {}
"""Those of ancestor processes, and whether each is parked. Collecting one would kill it."""


def in_this_process(function: Callable[[], object]) -> Callable[[], None]:
    """Wrap a green thread's function, so that it neither starts nor continues in a forked child."""
    pid = os.getpid()

    def run() -> None:
        if os.getpid() == pid:
            current = sys.modules["greenlet"].getcurrent()
            _green_threads.add(current)
            try:
                function()
            finally:
                _green_threads.discard(current)

    return run


def _park_inherited(previous: Callable[..., object] | None, event: str, switch: tuple[Any, Any]) -> None:
    """Trace switches, and never return into an inherited thread. Killing it would run its cleanup twice."""
    if previous is not None:
        previous(event, switch)
    _, target = switch
    if _inherited.get(target) is False:
        _inherited[target] = True
        while True:
            with suppress(BaseException):  # a timeout, for example
                target.parent.switch()
            native("time").sleep(PARKED_PAUSE)


def _after_fork() -> None:
    global _main_thread  # noqa: PLW0603
    _main_thread = native("_thread").get_ident()
    if (hub := vars(_state).pop("hub", None)) is not None:
        hub.close()
    if _green_threads:
        greenlet = sys.modules["greenlet"]
        others = _green_threads - {greenlet.getcurrent()}
        _green_threads.difference_update(others)
        if others and not _inherited:
            greenlet.settrace(partial(_park_inherited, greenlet.gettrace()))
        _inherited.update(dict.fromkeys(others, False))


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)
