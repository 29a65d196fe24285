"""A non-blocking TCP socket without a kernel object, which fails as Linux's does.

asyncio's own transports, servers and TLS run on it unchanged, and so do trio's streams. Each write is one
segment, which is delayed, lost and retransmitted as a whole.
"""

from __future__ import annotations

import errno
import os
import socket
import threading
from collections import deque
from collections.abc import Callable, Iterable
from functools import cache, partial
from itertools import count
from random import Random
from typing import Any, NamedTuple, NoReturn

import trio

from gossipgroups.protocol.ids import Address
from gossipgroups.testing.connections import Action
from gossipgroups.testing.hosts import ANY, LOOPBACK
from gossipgroups.testing.process import Process
from gossipgroups.testing.real_sockets import refuse
from gossipgroups.testing.streams.stack import TcpStack

WINDOW = 1 << 20
"""Bytes that a socket can send before its peer reads them."""
UNSUPPORTED = (
    *("detach", "dup", "makefile", "sendfile", "sendto"),
    *("recvfrom", "recvfrom_into", "recvmsg", "recvmsg_into"),
)
_REUSE_ADDRESS, _LINGER = (socket.SOL_SOCKET, socket.SO_REUSEADDR), (socket.SOL_SOCKET, socket.SO_LINGER)
_REUSE_PORT = (socket.SOL_SOCKET, getattr(socket, "SO_REUSEPORT", -1))


def os_error(code: int) -> OSError:
    """Return the exception for an error number."""
    return OSError(code, os.strerror(code))


@cache
def _readable_and_idle() -> tuple[int, int]:
    readable, idle = socket.socketpair()
    idle.send(b".")
    return readable.detach(), idle.detach()


class Descriptor(int):
    """Identifies a socket to the event loop.

    Its number is a real descriptor that is equally readable, because httpx polls an idle connection to find
    out whether the server has closed it.
    """

    socket: Socket

    def __hash__(self) -> int:
        return id(self.socket)

    def __eq__(self, other: object) -> bool:
        return self.socket is getattr(other, "socket", None)


class _Path(NamedTuple):
    """One direction of a connection. `source` has the sender's host, and the client's port."""

    source: Address
    target: str
    rng: Random


class Socket(socket.socket):
    """A socket of a simulated process. `on_change` is called when it may have become ready."""

    family, type, proto = socket.AF_INET, socket.SOCK_STREAM, socket.IPPROTO_TCP

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        """Do nothing, because `socket.socket` would open a real one."""

    def open(self, process: Process) -> Socket:
        """Initialise the socket for a process, and return it."""
        self.process = process
        self._stack: TcpStack = process.network._tcp_stack
        self.on_change: Callable[[], object] = lambda: None
        self.name = self._peer_name = Address(ANY, 0)
        self.is_closed = self.did_shut_down = False
        self._timeout: float | None = None
        self._options: dict[tuple[int, int], Any] = {}
        self._backlog: deque[Socket] | None = None
        """Set while listening."""
        self._listener: Socket | None = None
        """Of an incoming connection, until the end of the handshake."""
        self._peer: Socket | None = None
        self._paths: tuple[_Path, _Path]
        """To the peer, and back."""
        self._is_client = self._is_connecting = self._is_broken = self._has_ended = False
        self._error = 0
        """Reported once."""
        self._received = bytearray()
        self._early: dict[int, bytes] = {}
        """Segments that wait for an earlier one, by number. An empty one ends the stream."""
        self._numbers, self._next_number, self._unread = count(), 0, 0
        self._unanswered_since: float | None = None
        process.at_exit[self.close] = None
        return self

    def __repr__(self) -> str:
        return f"<simulated socket laddr={self.name}, raddr={self._peer_name}{', closed' * self.is_closed}>"

    def __exit__(self, *error: object) -> None:
        self.close()

    def is_ready(self, to_write: bool) -> bool:
        """Return whether a write, or else a read or `accept`, would not block."""
        if self._backlog is not None and not self.is_closed:
            return not to_write and bool(self._backlog)
        if self._is_broken or self.is_closed or self._peer is None:
            return self.is_closed or not self._is_connecting
        return (
            self._unread < WINDOW or self.did_shut_down
            if to_write
            else self._has_ended or bool(self._received)
        )

    # The methods of `socket.socket`.

    def fileno(self) -> int:
        if self.is_closed:
            return -1
        descriptor = Descriptor(_readable_and_idle()[not self.is_ready(to_write=False)])
        descriptor.socket = self
        return descriptor

    def settimeout(self, timeout: float | None, /) -> None:
        self._timeout = timeout

    def setblocking(self, flag: bool, /) -> None:
        self._timeout = None if flag else 0.0

    def gettimeout(self) -> float | None:
        return self._timeout

    def set_inheritable(self, inheritable: bool) -> None:
        pass

    def setsockopt(self, level: int, option: int, value: Any, size: int = 0, /) -> None:
        self._options[level, option] = value

    def getsockopt(self, level: int, option: int, size: int = 0, /) -> Any:
        if (level, option) == (socket.SOL_SOCKET, socket.SO_ERROR):
            error, self._error = self._error, 0
            return error
        fixed = {socket.SO_ACCEPTCONN: int(self._backlog is not None), socket.SO_TYPE: self.type}
        if level == socket.SOL_SOCKET and option in fixed:
            return fixed[option]
        return self._options.get((level, option), bytes(size) or 0)

    def getsockname(self) -> Any:
        self._check_open()
        return tuple(self.name)

    def getpeername(self) -> Any:
        self._check_connected()
        return tuple(self._peer_name)

    def bind(self, address: Any, /) -> None:
        self._check_open()
        name, host = _resolve(address), self.process.host
        if self.name.port:
            raise os_error(errno.EINVAL)
        if name.host not in (ANY, host) and not self._stack.is_loopback(name.host):
            raise os_error(errno.EADDRNOTAVAIL)
        name = Address(name.host, name.port or self._stack.free_port(host) or 0)
        self._check_free(name)
        self.name = name
        self._stack.bound.setdefault(name.port, []).append(self)

    def listen(self, backlog: int = 0, /) -> None:
        self._check_open()
        if self._peer is not None or self._is_connecting:
            raise os_error(errno.EINVAL)
        if not self.name.port:
            self.bind((ANY, 0))
        self._check_free(self.name)
        self._stack.served.add(self.name.port)
        self._backlog = self._backlog or deque()

    def accept(self) -> Any:
        self._check_usable()
        if not self._backlog:
            raise os_error(errno.EINVAL if self._backlog is None else errno.EAGAIN)
        accepted = self._backlog.popleft()
        return accepted, tuple(accepted._peer_name)

    def connect(self, address: Any, /) -> None:
        raise os_error(self.connect_ex(address))

    def connect_ex(self, address: Any, /) -> int:
        self._check_usable()
        if self._is_connecting or self._peer is not None or self._backlog is not None:
            return errno.EALREADY if self._is_connecting else errno.EISCONN
        stack, own, (host, port) = self._stack, self.process.host, _resolve(address)
        self._peer_name = Address(LOOPBACK if host == ANY else host, port)
        is_loopback = stack.is_loopback(self._peer_name.host)
        source, other = (LOOPBACK, own) if is_loopback else (own, host)
        if not self.name.port:
            self.bind((source, 0))
        elif self.name.host == ANY:
            self.name = Address(source, self.name.port)
        outward, inward = stack.new_rngs(own)
        self._paths = (
            _Path(Address(own, self.name.port), other, outward),
            _Path(Address(other, self.name.port), own, inward),
        )
        self._is_client, self._is_connecting, self._is_broken = True, True, False
        stack.attempts[port] += 1
        self._transmit(self._on_syn)
        return errno.EINPROGRESS

    def send(self, data: Any, flags: int = 0, /) -> int:
        self._check_usable()
        self._raise_error()
        if not self.is_ready(to_write=True):
            raise os_error(errno.EAGAIN)
        if self._peer is None or self._is_broken or self.did_shut_down:
            raise os_error(errno.EPIPE)
        if segment := bytes(memoryview(data).cast("B")[: WINDOW - self._unread]):
            self._unread += len(segment)
            self._unanswered_since = trio.current_time()
            self._transmit(partial(self._peer._on_segment, next(self._numbers), segment))
        return len(segment)

    def sendall(self, data: Any, flags: int = 0, /) -> None:
        if self.send(data) < memoryview(data).nbytes:
            raise os_error(errno.EAGAIN)

    def sendmsg(self, buffers: Iterable[Any], /, *args: Any) -> int:
        return self.send(b"".join(buffers))

    def recv(self, size: int, flags: int = 0, /) -> bytes:
        self._check_usable()
        if not self.is_ready(to_write=False):
            raise os_error(errno.EAGAIN)
        if not (self._received or self._has_ended):
            self._raise_error()
        if self._peer is None:
            raise os_error(errno.ENOTCONN)
        data = bytes(self._received[:size])
        if not flags & socket.MSG_PEEK:
            del self._received[:size]
            was_full, self._peer._unread = self._peer._unread >= WINDOW, self._peer._unread - len(data)
            if was_full:
                self._peer.on_change()
        return data

    def recv_into(self, buffer: Any, nbytes: int = 0, flags: int = 0) -> int:
        view = memoryview(buffer).cast("B")
        data = self.recv(nbytes or len(view), flags)
        view[: len(data)] = data
        return len(data)

    def shutdown(self, how: int, /) -> None:
        self._check_connected()
        self._has_ended |= how != socket.SHUT_WR
        if how != socket.SHUT_RD:
            self._send_fin()
        self.on_change()

    def close(self) -> None:
        if self.is_closed:
            return
        self._note_impatience()
        self._release()
        linger = memoryview(self._options.get(_LINGER, bytes(8))).cast("i")
        if self._peer is not None and (self._received or (linger[0] and not linger[1])):
            self._transmit(partial(self._peer._fail, errno.ECONNRESET))
        else:
            self._send_fin()
        for waiting in self._backlog or ():
            waiting._received += b"."  # Linux resets these too
            waiting.close()
        self.on_change()

    def _check_open(self) -> None:
        if self.is_closed or not self.process.is_alive:
            raise os_error(errno.EBADF)

    def _check_connected(self) -> None:
        self._check_open()
        if self._peer is None or self._is_broken:
            raise os_error(errno.ENOTCONN)

    def _check_usable(self) -> None:
        self._check_open()
        if self._timeout != 0 or threading.current_thread() is not self.process.thread:
            refuse("cannot simulate a blocking socket, or one in a thread; use an async client, or mock it")

    def _check_free(self, name: Address) -> None:
        """Apply the rules of socket(7) for sharing a port."""
        host = self.process.host
        others = [other for other in self._stack.sockets_at(host, name) if other is not self]
        if (
            not name.port
            or self._stack.has_coordinator(host, name.port)
            or not all(map(self._may_share, others))
        ):
            raise os_error(errno.EADDRINUSE)

    def _may_share(self, other: Socket) -> bool:
        options = [_REUSE_PORT] if other._backlog is not None else [_REUSE_PORT, _REUSE_ADDRESS]
        return any(self._options.get(option) and other._options.get(option) for option in options)

    def _raise_error(self) -> None:
        if error := self.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
            raise os_error(error)

    def _note(self, outcome: str) -> None:
        if self._is_client and not self.is_closed:
            host = self._stack.hosts.name_of(self._peer_name.host)
            self.process.note(f"the connection to {host}:{self._peer_name.port} {outcome}")

    def _note_impatience(self) -> None:
        """Record a probable timeout of the program, which only it knows about."""
        since = self._unanswered_since if trio.lowlevel.in_trio_run() and not self._is_broken else None
        if self._is_connecting:
            self._note("was closed before it was established")
        elif since is not None and (waited := trio.current_time() - since) > 0:
            self._note(f"was closed after {waited:.1f} s without a reply")

    # The kernel's part, which continues while the process is busy, and after it has exited.

    def _release(self) -> None:
        self.is_closed = True
        del self.process.at_exit[self.close]
        if self in (sharing := self._stack.bound.get(self.name.port, [])):
            sharing.remove(self)
            if not sharing:
                del self._stack.bound[self.name.port]

    def _transmit(self, arrived: Action, *, back: bool = False) -> None:
        """Send a segment to the peer's host or, if `back`, from that host's kernel to this socket."""

        def on_arrival() -> None:
            if not (self.process.is_silent or self._is_broken):
                arrived()

        if trio.lowlevel.in_trio_run():
            self._stack.send(*self._paths[back], on_arrival, partial(self._fail, errno.ETIMEDOUT))

    def _send_fin(self) -> None:
        if self._peer is not None and not self.did_shut_down:
            self.did_shut_down = True
            self._transmit(partial(self._peer._on_segment, next(self._numbers), b""))

    def _on_syn(self) -> None:
        host = self._paths[0].target
        bound = self._stack.sockets_at(host, self._peer_name)
        if listeners := [other for other in bound if other._backlog is not None]:
            self._transmit(partial(self._on_syn_ack, listeners[self.name.port % len(listeners)]), back=True)
        else:
            exists = host == self.process.host or self._stack.hosts.is_simulated(host)
            self._transmit(
                partial(self._fail, errno.ECONNREFUSED if exists else errno.EHOSTUNREACH), back=True
            )

    def _on_syn_ack(self, listener: Socket) -> None:
        if self.is_closed:
            return
        peer = Socket().open(listener.process)
        self._peer, self._is_connecting = peer, False
        peer._peer, peer._listener, peer._paths = self, listener, (self._paths[1], self._paths[0])
        peer.name, peer._peer_name = self._peer_name, self.name
        self._transmit(partial(peer._on_segment, None, b""))
        self.on_change()

    def _on_segment(self, number: int | None, data: bytes) -> None:
        """Receive data, the end of the stream or, without a number, the last segment of the handshake."""
        listener, self._listener = self._listener, None
        if listener is not None and not listener.is_closed and listener._backlog is not None:
            listener._backlog.append(self)
            listener.on_change()
        elif listener is not None and not self.is_closed:
            self._release()
        if self.is_closed or self._is_broken:
            if (data or listener is not None) and self._peer is not None:
                self._peer._transmit(partial(self._peer._fail, errno.ECONNRESET), back=True)
        elif number is not None:
            self._early[number] = data
            while (segment := self._early.pop(self._next_number, None)) is not None:
                self._next_number += 1
                self._received += segment
                self._has_ended |= not segment
                self._unanswered_since = None if segment else self._unanswered_since
            self.on_change()

    def _fail(self, code: int) -> None:
        if not self._is_broken:
            self._error = errno.EPIPE if code == errno.ECONNRESET and self._has_ended else code
            self._is_broken, self._is_connecting = True, False
            self._note(f"failed: {os.strerror(self._error)}")
            self.on_change()


def _resolve(address: Any) -> Address:
    host, port = address
    if not 0 <= port <= 0xFFFF:
        raise OverflowError("port must be 0-65535.")
    return Address(str(socket.getaddrinfo(host or ANY, None, socket.AF_INET)[0][4][0]), port)


def _refuse_method(name: str, /, *args: Any, **kwargs: Any) -> NoReturn:
    refuse(f"cannot simulate socket.{name}; use asyncio's or trio's streams, or mock it")


for _name in UNSUPPORTED:
    setattr(Socket, _name, staticmethod(partial(_refuse_method, _name)))
