"""Connects simulated sockets to asyncio and trio. All private names that this needs are used here."""

import asyncio
import selectors
import socket
import sys
from asyncio.selector_events import BaseSelectorEventLoop
from collections.abc import Callable
from contextvars import Context
from functools import partial, partialmethod
from typing import Any

import trio

from gossipgroups.api.reentrancy import may_wait, watch_collections
from gossipgroups.errors import InvalidValue
from gossipgroups.testing.real_sockets import refuse
from gossipgroups.testing.real_threads import RealThreads
from gossipgroups.testing.streams.tcp_socket import Socket
from gossipgroups.testing.virtual_loop import SOCKET_METHODS, Ts, VirtualLoop

TRIO_CONVERSIONS = [(sys.modules.get(name), "from_stdlib_socket") for name in ("trio.socket", "trio._socket")]
"""The owners and the name of the function through which trio creates every socket."""
_LOOP_NAMES = (
    *("_add_reader", "_add_writer", "_remove_reader", "_remove_writer"),
    *("_make_self_pipe", "_close_self_pipe", "_sendfile_native"),
)


def check_support() -> None:
    """Raise `InvalidValue` if asyncio or trio lacks a name that is replaced. A real socket would be used."""
    for owner, name in (*TRIO_CONVERSIONS, *((BaseSelectorEventLoop, name) for name in _LOOP_NAMES)):
        if not hasattr(owner, name):
            raise InvalidValue(
                f"cannot simulate sockets on Python {sys.version.split()[0]} with trio {trio.__version__}, "
                f"whose internals have changed (no {name}); upgrade gossipgroups, or use older versions"
            )


class SocketLoop(VirtualLoop, BaseSelectorEventLoop):
    """A loop whose connections and servers are asyncio's own, on simulated sockets."""

    def __init__(self, threads: RealThreads | None) -> None:
        super().__init__(threads, refuse)
        self._selector.close()  # type: ignore[has-type]
        self._selector = selectors.SelectSelector()  # only for the `repr` of transports
        self._watched: dict[tuple[Socket, bool], asyncio.Handle] = {}
        """The callbacks by socket, and by whether they wait to write."""
        self._due: set[Socket] = set()
        self._leaked: list[object] = []
        watch_collections()

    async def getaddrinfo(self, host: Any, port: Any, **options: Any) -> Any:  # noqa: D102
        return socket.getaddrinfo(host, port, **options)

    def call_soon(
        self, callback: Callable[[*Ts], object], *args: *Ts, context: Context | None = None
    ) -> asyncio.Handle:
        """Keep a leaked connection open until the exit, because the garbage collector runs at any time."""
        if getattr(callback, "__name__", "") == "_call_connection_lost" and not may_wait():
            self._leaked.append(callback)
            return asyncio.Handle(callback, args, self, context)
        return super().call_soon(callback, *args, context=context)

    def _make_self_pipe(self) -> None:
        pass

    _close_self_pipe = _make_self_pipe
    # The base class's version makes asyncio copy a file with ordinary writes.
    _sendfile_native = asyncio.BaseEventLoop._sendfile_native  # type: ignore[attr-defined]

    def _watch(
        self,
        to_write: bool,
        fd: Any,
        callback: Callable[..., object],
        *args: Any,
        context: Context | None = None,
    ) -> asyncio.Handle:
        if (sock := _socket_of(fd)) is None:
            self.refuse("waiting for a pipe, a file or a socket other than TCP")
        self._unwatch(to_write, fd)
        self._watched[sock, to_write] = handle = asyncio.Handle(callback, args, self, context)
        sock.on_change = partial(self._on_change, sock)
        self._on_change(sock)
        return handle

    def _unwatch(self, to_write: bool, fd: Any) -> bool:
        handle = self._watched.pop((_socket_of(fd), to_write), None)  # type: ignore[arg-type]
        if handle is not None:
            handle.cancel()
        return handle is not None

    _add_reader, _add_writer = partialmethod(_watch, False), partialmethod(_watch, True)
    _remove_reader, _remove_writer = partialmethod(_unwatch, False), partialmethod(_unwatch, True)

    def _on_change(self, sock: Socket) -> None:
        if sock.is_closed:  # as epoll does
            for to_write in (False, True):
                self._watched.pop((sock, to_write), None)
        elif sock not in self._due and (self._ready_handle(sock, False) or self._ready_handle(sock, True)):
            self._due.add(sock)
            self.call_soon(self._dispatch, sock)

    def _ready_handle(self, sock: Socket, to_write: bool) -> asyncio.Handle | None:
        handle = self._watched.get((sock, to_write))
        return handle if handle is not None and sock.is_ready(to_write) else None

    def _dispatch(self, sock: Socket) -> None:
        self._due.remove(sock)
        for to_write in (False, True):
            if (handle := self._ready_handle(sock, to_write)) is not None:
                handle._run()
        self._on_change(sock)  # readiness is level-triggered

    def _unwind(self) -> None:
        transports = list(self._transports.values())  # type: ignore[attr-defined]
        super()._unwind()
        # The exit closes the sockets, so the finalisers of transports must neither warn nor close them.
        for transport in transports:
            transport._sock, transport._closing = None, True
            if (secure := getattr(transport._protocol, "_app_transport", None)) is not None:
                secure._closed = True


def _socket_of(fd: Any) -> Socket | None:
    return getattr(fd if isinstance(fd, int) else fd.fileno(), "socket", None)


for _name in {*SOCKET_METHODS, "add_reader", "add_writer"} - {"getaddrinfo"}:
    setattr(SocketLoop, _name, getattr(BaseSelectorEventLoop, _name))
