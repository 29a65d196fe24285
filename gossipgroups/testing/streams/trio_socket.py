"""trio's interface to a simulated socket."""

import errno
import socket
from collections.abc import Callable
from contextlib import ExitStack
from typing import Any, Self

import trio

from gossipgroups.testing.streams.options import os_error
from gossipgroups.testing.streams.tcp_socket import UNSUPPORTED, Socket

_SYNCHRONOUS = (
    *("close", "fileno", "get_inheritable", "getpeername", "getsockname", "getsockopt"),
    *("listen", "set_inheritable", "setsockopt", "shutdown"),
)


class TrioSocket(trio.socket.SocketType):
    """A `Socket` whose calls wait until it is ready."""

    family, type, proto = Socket.family, Socket.type, Socket.proto

    def __init__(self, sock: Socket) -> None:
        self._sock, self._waiting = sock, trio.lowlevel.ParkingLot()
        sock.on_change = self._waiting.unpark_all
        sock.setblocking(False)
        for name in (*_SYNCHRONOUS, *UNSUPPORTED):
            setattr(self, name, getattr(sock, name))

    def __repr__(self) -> str:
        return repr(self._sock)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        self._sock.close()

    @property
    def did_shutdown_SHUT_WR(self) -> bool:  # noqa: N802
        return self._sock.did_shut_down

    def is_readable(self) -> bool:
        return self._sock.is_ready(to_write=False)

    async def wait_writable(self) -> None:
        await self._when_ready(self._sock.fileno, to_write=True)

    async def bind(self, address: Any) -> None:
        await trio.lowlevel.checkpoint()
        self._sock.bind(address)

    async def connect(self, address: Any) -> None:
        with ExitStack() as on_cancel:
            on_cancel.callback(self._sock.close)  # as in trio, because an attempt cannot be withdrawn
            await trio.lowlevel.checkpoint_if_cancelled()
            if (code := self._sock.connect_ex(address)) == errno.EINPROGRESS:
                await self.wait_writable()
                code = self._sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
            on_cancel.pop_all()
        if code:
            raise os_error(code)

    async def accept(self) -> Any:
        sock, address = await self._when_ready(self._sock.accept)
        return TrioSocket(sock), address

    async def recv(self, *args: Any) -> Any:
        return await self._when_ready(self._sock.recv, *args)

    async def recv_into(self, *args: Any) -> Any:
        return await self._when_ready(self._sock.recv_into, *args)

    async def send(self, *args: Any) -> Any:
        return await self._when_ready(self._sock.send, *args, to_write=True)

    async def sendmsg(self, *args: Any) -> Any:
        return await self._when_ready(self._sock.sendmsg, *args, to_write=True)

    async def _when_ready(self, function: Callable[..., Any], *args: Any, to_write: bool = False) -> Any:
        await trio.lowlevel.checkpoint()
        while not self._sock.is_ready(to_write):
            await self._waiting.park()
            if self._sock.is_closed:
                raise trio.ClosedResourceError("another task closed this socket")
        return function(*args)
