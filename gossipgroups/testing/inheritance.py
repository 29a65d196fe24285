"""Passes the simulated network on to threads, which would otherwise start with the real one.

A thread keeps the network of its creator for life, so that one which outlives its test cannot join a real
cluster afterwards. A pool's thread serves many callers, so each function runs on its submitter's network.

The wrappers stay installed, because such a thread may start others. They change nothing for other threads.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from functools import cache, partial, wraps
from multiprocessing.pool import ThreadPool
from typing import Any
from weakref import WeakSet

from gossipgroups.transport.network import KERNEL, Network, current_network

_SUBMITTERS: list[tuple[type, str, str]] = [
    (ThreadPoolExecutor, "submit", ""),
    (Future, "add_done_callback", "fn"),
    *((ThreadPool, name, "func") for name in ("apply_async", "imap", "imap_unordered")),
    *((ThreadPool, name, "func") for name in ("map", "map_async", "starmap", "starmap_async")),
]
"""Methods that pass their first argument to a pool, and its keyword. `to_thread` copies the context."""

_heirs: WeakSet[threading.Thread] = WeakSet()
"""The threads that have inherited a simulated network."""


@cache
def pass_network_to_threads() -> None:
    """Make threads and pools inherit the simulated network from now on."""
    threading.Thread.start = _wrap_start(threading.Thread.start)  # type: ignore[method-assign]
    for owner, name, keyword in _SUBMITTERS:
        setattr(owner, name, _wrap_submitter(getattr(owner, name), keyword))


def _wrap_start(start: Callable[[threading.Thread], None]) -> Any:
    @wraps(start)
    def start_on_network(self: threading.Thread) -> None:
        if (network := current_network.get()) is not KERNEL and self.ident is None:
            _heirs.add(self)
            vars(self)["run"] = partial(_run, self, network, self.run)
        start(self)

    return start_on_network


def _run(thread: threading.Thread, network: Network, run: Callable[[], None]) -> None:
    vars(thread).pop("run", None)  # a reference cycle
    current_network.set(network)
    try:
        run()
    finally:
        _heirs.discard(thread)


def _wrap_submitter(submit: Callable[..., Any], keyword: str) -> Any:
    @wraps(submit)
    def submit_on_network(self: object, /, *args: Any, **kwargs: Any) -> Any:
        if (network := current_network.get()) is not KERNEL or _heirs:
            if args:
                args = (partial(_call_on, network, args[0]), *args[1:])
            elif keyword in kwargs:
                kwargs[keyword] = partial(_call_on, network, kwargs[keyword])
        return submit(self, *args, **kwargs)

    return submit_on_network


def _call_on(network: Network, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    token = current_network.set(network)
    try:
        return function(*args, **kwargs)
    finally:
        current_network.reset(token)
