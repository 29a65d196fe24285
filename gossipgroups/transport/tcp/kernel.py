"""Kernel TCP connections, driven by the gossip thread's loop.

Coordinators in a process that bind the same host share one listener. When the last one stops, the listener
and its accepted connections close, which peers interpret as the process exiting.

Processes that share a public address behind NAT need different ports.
"""

import errno
import os
import socket
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from selectors import EVENT_READ, EVENT_WRITE

import trio

from gossipgroups.config import Config
from gossipgroups.process.green_threads import native_socket
from gossipgroups.process.inherited_sockets import close_in_child
from gossipgroups.process.logs import logger
from gossipgroups.process.loop import Loop, current_loop
from gossipgroups.protocol.ids import Address
from gossipgroups.protocol.swim.connections import Attempt, TcpEvent
from gossipgroups.transport.tcp.binding import keep_alive, open_client
from gossipgroups.transport.tcp.proxy import connect, lacks_mark, mark
from gossipgroups.transport.udp.interface import Datagrams, family, numeric
from gossipgroups.transport.udp.kernel import KernelDatagrams

MAX_ACCEPTED = 128
"""Limit on accepted connections. About `Config.connections` are expected, and in a cluster with jobs up to
`MAX_WATCHES` more. At the limit, the host with the most connections loses one."""


class Listener:
    """Accepts connections from other processes, and keeps them open until the peer disconnects."""

    def __init__(self, loop: Loop, host: str, port: int) -> None:
        self.users = 0
        """Number of coordinators sharing this listener."""
        self.has_met_proxy = False
        """Whether a connection of one of these coordinators has ended at a proxy, which is logged once."""
        self._is_paused = False
        self._loop = loop
        self._accepted: dict[socket.socket, str] = {}
        """Accepted connections and their source hosts, oldest first."""
        try:
            self._socket, self.is_marked = _listen(Address(host, port))
        except OSError:
            # The number is free only for UDP, or another local process has the same settings.
            self._socket, self.is_marked = _listen(Address(host, 0))
        self.port: int = self._socket.getsockname()[1]
        loop.watch(self._socket, EVENT_READ, self._accept)

    def close(self) -> None:
        """Close the listener and all accepted connections."""
        for sock in [self._socket, *self._accepted]:
            self._loop.forget(sock)
            sock.close()
        self._accepted.clear()

    def resume(self) -> None:
        """Resume accepting after running out of file descriptors."""
        if self._is_paused:
            self._is_paused = False
            self._loop.watch(self._socket, EVENT_READ, self._accept)

    def _accept(self) -> None:
        try:
            sock, source = self._socket.accept()
        except BlockingIOError, ConnectionError:  # the peer already disconnected
            return
        except OSError:  # probably out of descriptors; pause so that the loop does not spin
            self._is_paused = True
            self._loop.forget(self._socket)
            return
        if not source:  # macOS gives no address for an IPv6 connection that has been reset
            sock.close()
            return
        close_in_child(sock)
        source_host, *_ = source
        if len(self._accepted) >= MAX_ACCEPTED:
            [(busiest, _)] = Counter(self._accepted.values()).most_common(1)
            if busiest == source_host:
                sock.close()
                return
            self._drop(next(peer for peer, host in self._accepted.items() if host == busiest))
        with suppress(OSError):  # it may have been reset by now
            sock.setblocking(False)
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)  # reap connections from dead hosts
        self._accepted[sock] = source_host
        self._loop.watch(sock, EVENT_READ, partial(self._drop, sock))

    def _drop(self, sock: socket.socket) -> None:
        """Close a connection on EOF or on data, which coordinators never send."""
        if self._accepted.pop(sock, None) is not None:
            self._loop.forget(sock)
            sock.close()


class KernelConnections:
    """The `TcpTransport` implementation for kernel sockets."""

    def __init__(self, loop: Loop, listeners: dict[str, Listener], host: str) -> None:
        self._loop = loop
        self._listeners = listeners
        self._host = host
        listeners[host].users += 1
        self.port: int = listeners[host].port
        self.is_marked: bool = listeners[host].is_marked
        self._wanted: Sequence[Attempt] = ()
        self._sockets: dict[Attempt, socket.socket] = {}
        self._changes: list[tuple[Attempt, TcpEvent]] = []
        self._changed: Callable[[], object] = _noop

    def call_on_change(self, changed: Callable[[], object]) -> None:  # noqa: D102
        self._changed = changed

    def maintain(self, wanted: Sequence[Attempt]) -> None:  # noqa: D102
        self._listeners[self._host].resume()
        if wanted is self._wanted:
            return
        new = [attempt for attempt in wanted if attempt not in self._wanted]
        self._wanted = wanted
        for attempt in [attempt for attempt in self._sockets if attempt not in wanted]:
            self._drop(attempt)
        for attempt in new:
            self._connect(attempt)

    def changes(self) -> list[tuple[Attempt, TcpEvent]]:  # noqa: D102
        if not self._changes:
            return self._changes
        changes, self._changes = self._changes, []
        return changes

    def close(self) -> None:  # noqa: D102
        self._changed = _noop
        for attempt in list(self._sockets):
            self._drop(attempt)
        listener = self._listeners[self._host]
        listener.users -= 1
        if not listener.users:
            listener.close()
            del self._listeners[self._host]

    def _connect(self, attempt: Attempt) -> None:
        try:
            sock = open_client(self._host, attempt.listener)
        except OSError:  # out of file descriptors, or this machine has lost the bound address
            self._after_turn(partial(self._report, attempt, TcpEvent.FAILED))
            return
        close_in_child(sock)
        self._sockets[attempt] = sock
        if attempt.is_watch:
            keep_alive(sock)
        error, is_proxied = connect(sock, self._host, attempt)
        if error in (0, errno.EINPROGRESS, errno.EWOULDBLOCK):
            self._loop.watch(sock, EVENT_WRITE, partial(self._connected, attempt, is_proxied))
        else:
            self._after_turn(partial(self._end, attempt, _change_of(error)))

    def _after_turn(self, function: Callable[[], None]) -> None:
        def call() -> None:
            with self._loop.tcp_errors:  # an error here would terminate the loop of all coordinators
                function()

        self._loop.call(call)

    def _connected(self, attempt: Attempt, is_proxied: bool) -> None:
        sock = self._sockets.get(attempt)
        if sock is None:
            return  # it was closed in the same round
        error = sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        if error:
            self._end(attempt, _change_of(error))
        elif numeric(sock.getsockname()) == attempt.listener:
            # TCP self-connect: the port was free, and the kernel chose it as the source port.
            self._end(attempt, TcpEvent.REFUSED)
        else:
            self._loop.forget(sock)
            self._loop.watch(sock, EVENT_READ, partial(self._read, attempt))
            is_proxied = lacks_mark(sock) if attempt.is_marked else is_proxied
            if attempt.is_check:
                with suppress(OSError):  # `_read` reports a reset
                    sock.shutdown(socket.SHUT_WR)
            if is_proxied:
                self._warn_of_proxy(attempt.listener)
            self._report(attempt, TcpEvent.PROXIED if is_proxied else TcpEvent.OPENED)

    def _warn_of_proxy(self, peer: Address) -> None:
        listener = self._listeners[self._host]
        if not listener.has_met_proxy:
            listener.has_met_proxy = True
            logger.warning(
                "TCP connections to %(address)s end at a proxy, so a busy process there may be declared "
                "dead, and the jobs of a killed one wait as if its machine were lost; exclude its "
                "listener_port from the proxy, and run `gossipgroups check`",
                address=peer,
            )

    def _read(self, attempt: Attempt) -> None:
        sock = self._sockets.get(attempt)
        if sock is None:
            return
        try:
            received = sock.recv(1)
        except BlockingIOError:
            return
        except OSError:  # a reset or a timeout, which a firewall or a partition can also cause
            self._end(attempt, TcpEvent.FAILED if attempt.is_watch else TcpEvent.ENDED)
        else:
            self._end(attempt, TcpEvent.FAILED if received else TcpEvent.ENDED)  # coordinators send nothing

    def _end(self, attempt: Attempt, change: TcpEvent) -> None:
        if attempt in self._sockets:
            self._drop(attempt)
            self._report(attempt, change)

    def _drop(self, attempt: Attempt) -> None:
        sock = self._sockets.pop(attempt)
        self._loop.forget(sock)
        sock.close()

    def _report(self, attempt: Attempt, change: TcpEvent) -> None:
        self._changes.append((attempt, change))
        self._changed()


def open_connections(datagrams: Datagrams, config: Config) -> KernelConnections | None:
    """Return TCP connections for a UDP socket's coordinator, or `None` if disabled or unavailable."""
    loop = current_loop.get()
    if not config.connections or loop is None or not isinstance(datagrams, KernelDatagrams):
        return None
    host, listeners = datagrams.address.host, _listeners.get()
    if listeners is None:
        listeners = {}
        _listeners.set(listeners)
    if host not in listeners:
        try:
            # A firewall rule or a published port for the UDP port's number then serves both protocols.
            listeners[host] = Listener(loop, host, config.listener_port or datagrams.address.port)
        except OSError as error:
            logger.info(
                "cannot listen for TCP on %(address)s, so peers will detect a crash more slowly: %(error)s",
                address=host,
                error=error,
            )
            return None
    return KernelConnections(loop, listeners, host)


_listeners: trio.lowlevel.RunVar[dict[str, Listener] | None] = trio.lowlevel.RunVar(
    "gossipgroups.listeners", default=None
)
"""This trio run's listeners, by bound host."""


def _listen(address: Address) -> tuple[socket.socket, bool]:
    """Return a listening socket, and whether it is marked."""
    sock = native_socket(family(address), socket.SOCK_STREAM)
    try:
        close_in_child(sock)
        sock.setblocking(False)
        if sock.family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        if os.name == "posix":  # allows an immediate rebind on restart; on Windows it would share the port
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        is_marked = mark(sock)
        sock.bind(address)
        sock.listen(socket.SOMAXCONN)  # while the process is busy, its peers' checks accumulate here
    except BaseException:
        sock.close()
        raise
    return sock, is_marked


def _change_of(error: int) -> TcpEvent:
    return TcpEvent.REFUSED if error == errno.ECONNREFUSED else TcpEvent.FAILED


def _noop() -> None:
    """The placeholder callback until `call_on_change` is called."""
