"""A UDP socket of trio, for tests that replace trio's network.

It behaves as a socket of the operating system: it keeps the order, drops datagrams silently when its queues
are full, and reports no closed ports.
"""

from __future__ import annotations

import errno
import math
from collections import deque
from contextlib import suppress

import trio

from gossipgroups.protocol.ids import Address
from gossipgroups.transport.udp.interface import MAX_BATCH, family, numeric

_MAX_READ = 2_048
"""Longer datagrams are cut to this. Each waiting socket may hold a buffer of this size."""


class TrioDatagrams:
    """Datagrams over a bound trio socket. `close` closes the socket, too.

    The methods of a trio socket are async. So two tasks in the nursery send and receive, until `close`.
    Datagrams that were sent before `close` still leave. Each of the two queues holds `MAX_BATCH` datagrams.
    """

    stalled = False
    crashed = False

    def __init__(self, sock: trio.socket.SocketType, nursery: trio.Nursery) -> None:
        self.address: Address = numeric(sock.getsockname())
        self._socket = sock
        self._closed = False
        self._received: deque[tuple[bytes, Address]] = deque()
        self._readers = trio.lowlevel.ParkingLot()
        self._to_send, self._sending = trio.open_memory_channel[tuple[bytes, Address]](math.inf)
        self._unsent = 0
        nursery.start_soon(self._receive_all)
        nursery.start_soon(self._send_all)

    def receive(self) -> list[tuple[bytes, Address]]:  # noqa: D102
        received = [] if self._closed else list(self._received)
        self._received.clear()
        return received

    def send(self, datagram: bytes, address: Address) -> bool:  # noqa: D102
        if self._closed or self._unsent == MAX_BATCH or family(address) != family(self.address):
            return False
        self._unsent += 1
        self._to_send.send_nowait((datagram, address))
        return True

    def refused(self) -> list[tuple[Address, bytes]]:  # noqa: D102
        return []

    async def readable(self) -> None:  # noqa: D102
        await trio.lowlevel.checkpoint()
        if self._readers:
            raise trio.BusyResourceError("another task waits for datagrams already")
        if not self._received and not self._closed:
            await self._readers.park()
        if self._closed:
            raise trio.ClosedResourceError("the socket was closed")

    def close(self) -> None:  # noqa: D102
        self._closed = True
        self._to_send.close()
        self._readers.unpark_all()
        if not self._unsent:
            self._socket.close()

    async def _receive_all(self) -> None:
        while not self._closed:
            try:
                datagram, source = await self._socket.recvfrom(_MAX_READ)
            except trio.ClosedResourceError:
                return
            except OSError as error:
                if error.errno == errno.EBADF:
                    return
                continue
            if len(self._received) < MAX_BATCH:
                self._received.append((datagram, numeric(source)))
                self._readers.unpark_all()

    async def _send_all(self) -> None:
        try:
            async for datagram, address in self._sending:
                with suppress(OSError):
                    await self._socket.sendto(datagram, address)
                self._unsent -= 1
        finally:
            self._unsent = 0
            self._sending.close()
            self.close()
