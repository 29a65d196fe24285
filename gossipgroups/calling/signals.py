"""Passes SIGTERM and Ctrl-C to all `Server`s of a process at once.

uvicorn's own handling would stop them one after another, and then end the program before its cleanup.
sse-starlette also watches uvicorn's handler, and would end every event stream at the signal.
"""

from __future__ import annotations

import inspect
import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import FrameType

Listener = Callable[[int, FrameType | None], object]


class _SharedHandler:
    """The handler of one signal, from the start of the first server until the end of the last."""

    def __init__(self, number: int) -> None:
        self.listeners: list[Listener] = []
        self._number = number
        self._was_called = False
        self._previous = signal.signal(number, self)

    def __call__(self, number: int, frame: FrameType | None) -> None:
        self._was_called = True
        for listener in list(self.listeners):
            listener(number, frame)

    def uninstall(self) -> None:
        signal.signal(self._number, signal.SIG_DFL if self._previous is None else self._previous)
        if self._was_called and self._previous_needs_signal():
            signal.raise_signal(self._number)

    def _previous_needs_signal(self) -> bool:
        """The program's own handler or another server's does. A default would skip the program's cleanup."""
        if self._number == signal.SIGTERM:
            return callable(self._previous)
        return inspect.ismethod(self._previous)  # Python's and asyncio's defaults are callable too


@contextmanager
def listening(number: int, listener: Listener) -> Iterator[None]:
    """Call `listener` for a signal during the block. Outside the main thread, do nothing."""
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    current = signal.getsignal(number)
    handler = current if isinstance(current, _SharedHandler) else _SharedHandler(number)
    handler.listeners.append(listener)
    try:
        yield
    finally:
        handler.listeners.remove(listener)
        if not handler.listeners:
            handler.uninstall()
