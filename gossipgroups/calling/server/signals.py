"""Passes SIGTERM and Ctrl-C to all `Server`s of a process at once.

uvicorn's own handling would stop them one after another, and then end the program before its cleanup.
sse-starlette also watches uvicorn's handler, and would end every event stream at the signal.

Beside a plain `uvicorn.Server`, whichever started later stops first: that server, or the `Server`s.
"""

import asyncio
import inspect
import signal
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from types import FrameType

import uvicorn

from gossipgroups.api.stop_steps import Stopper, is_default
from gossipgroups.api.termination import current_stopper
from gossipgroups.calling.server.uvicorn_internals import listening_sockets

Listener = Callable[[int, FrameType | None], object]

CHECK_INTERVAL = 0.1
"""Seconds between checks that a plain server has not removed the handler."""
SHUTDOWN_CHECK_INTERVAL = 0.005
"""The same while that server shuts down, because a signal before the next check would miss our servers."""


class _SharedHandler:
    """The handler of one signal, from the start of the first server until the end of the last."""

    _is_replaying = False
    """Whether a signal that has stopped the servers is being passed on to the earlier handlers."""

    def __init__(self, number: int) -> None:
        self.listeners: list[Listener] = []
        self._number = number
        self._was_called = False
        self._previous = signal.signal(number, self)

    def __call__(self, number: int, frame: FrameType | None) -> None:
        # Without listeners, this is left from an earlier server, and a later handler has kept it.
        if self.listeners:
            self._was_called = True
            for listener in list(self.listeners):
                listener(number, frame)
            if (stopper := self._find_stopper()) is not None:
                stopper.begin_beside_program(number)
        elif _SharedHandler._is_replaying:
            self._call_previous()
        else:
            self._restore_previous()
            signal.raise_signal(number)

    @property
    def __self__(self) -> object:
        """The plain server whose handler this one has displaced, if any.

        sse-starlette finds that server by this attribute of the current handler. Otherwise it would miss the
        server's stop, which would then wait for ever for an event stream on the server's own port.
        """
        return _plain_server_of(self._previous)

    def _find_stopper(self) -> Stopper | None:
        """Return what stops the rest of the process, unless the program or another server handles that."""
        terminate = signal.getsignal(signal.SIGTERM)
        stopper = terminate._previous if isinstance(terminate, _SharedHandler) else terminate
        is_unhandled = self._number == signal.SIGTERM or _is_pythons(self._previous)
        return stopper if is_unhandled and isinstance(stopper, Stopper) else None

    def reclaim(self) -> None:
        """Become the handler again if an earlier plain server has ended, and put back its own predecessor."""
        current = signal.getsignal(self._number)
        if current is self:
            return
        if _is_stopping(self._previous):
            self._previous = signal.signal(self._number, self)
        elif is_default(current):  # a still earlier server has ended, and the displaced one needs the signal
            signal.signal(self._number, self)

    async def keep_installed(self) -> None:
        """Call `reclaim` until this is cancelled. uvicorn has no hook for the end of a server."""
        while True:
            await asyncio.sleep(SHUTDOWN_CHECK_INTERVAL if _is_stopping(self._previous) else CHECK_INTERVAL)
            self.reclaim()

    def uninstall(self) -> None:
        self.reclaim()
        current = signal.getsignal(self._number)
        if current is self or not _belongs_to_a_server(current):  # a later server still needs its handler
            self._restore_previous()
        was_called, self._was_called = self._was_called, False
        if was_called:
            _SharedHandler._is_replaying = True
            try:
                self._call_previous()
            finally:
                _SharedHandler._is_replaying = False

    def _call_previous(self) -> None:
        if callable(self._previous) and self._previous_needs_signal():
            # A real signal would also wake the event loop's handler a second time.
            self._previous(self._number, inspect.currentframe())

    def _restore_previous(self) -> None:
        signal.signal(self._number, signal.SIG_DFL if self._previous is None else self._previous)

    def _previous_needs_signal(self) -> bool:
        """The program's own handler or another server's does. A default would skip the program's cleanup."""
        if is_default(self._previous):
            return False
        if isinstance(getattr(self._previous, "__self__", None), asyncio.AbstractEventLoop):
            return False  # uvloop has learnt of the signal through its wake-up descriptor
        # Python's and asyncio's defaults for Ctrl-C are callable too.
        return self._number == signal.SIGTERM or inspect.ismethod(self._previous)


def _is_pythons(handler: object) -> bool:
    """Return whether a handler of Ctrl-C is none of the program's own."""
    owner = getattr(handler.func, "__self__", None) if isinstance(handler, partial) else None
    return not callable(handler) or handler is signal.default_int_handler or isinstance(owner, asyncio.Runner)


def _belongs_to_a_server(handler: object) -> bool:
    return _plain_server_of(handler) is not None or isinstance(handler, _SharedHandler)


def _plain_server_of(handler: object) -> uvicorn.Server | None:
    owner = getattr(handler, "__self__", None)
    return owner if isinstance(owner, uvicorn.Server) else None


def _is_stopping(handler: object) -> bool:
    """Return whether this is the handler of a plain server that is shutting down, or has ended."""
    if (server := _plain_server_of(handler)) is None:
        return False
    return server.should_exit or (server.started and not listening_sockets(server))


@contextmanager
def listening(number: int, listener: Listener) -> Iterator[None]:
    """Call `listener` for a signal during the block. Outside the main thread, do nothing."""
    if not current_stopper().is_main_thread():
        yield
        return
    current = signal.getsignal(number)
    handler = current if isinstance(current, _SharedHandler) else _SharedHandler(number)
    handler.listeners.append(listener)
    keeper = None if _plain_server_of(handler) is None else asyncio.create_task(handler.keep_installed())
    try:
        yield
    finally:
        if keeper is not None:
            keeper.cancel()
        handler.listeners.remove(listener)
        if not handler.listeners:
            handler.uninstall()
