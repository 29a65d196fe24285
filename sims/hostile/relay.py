"""A relay in front of a seed, which records traffic when packet capture is unavailable.

It forwards each datagram exactly once, unchanged.
"""

import socket
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager, suppress

import trio

from gossipgroups.protocol.ids import Address
from gossipgroups.settings.url import parse_endpoint
from sims.hostile.wire import Recorded, udp

LOOPBACK = "127.0.0.1"


class Relay:
    """Forwards datagrams between a node and the peers that use the relay's address."""

    def __init__(self, node: Address, stack: ExitStack, nursery: trio.Nursery) -> None:
        self.records: list[Recorded] = []
        self._node = node
        self._stack = stack
        self._nursery = nursery
        self._frontend = stack.enter_context(udp(None, Address(LOOPBACK, 0)))
        self._backends: dict[Address, socket.socket] = {}
        self.address = Address(*self._frontend.getsockname())

    async def inwards(self) -> None:
        """Forward inbound datagrams to the node."""
        while True:
            datagram, source = await _receive(self._frontend)
            client = Address(*source)
            if client not in self._backends:
                self._backends[client] = self._stack.enter_context(udp(None, Address(LOOPBACK, 0)))
                self._nursery.start_soon(self._outwards, client)
            self._pass(self._backends[client], Recorded(client, self._node, datagram))

    async def _outwards(self, client: Address) -> None:
        while True:
            datagram, _ = await _receive(self._backends[client])
            self._pass(self._frontend, Recorded(self._node, client, datagram))

    def _pass(self, sock: socket.socket, recorded: Recorded) -> None:
        self.records.append(recorded)
        with suppress(OSError):
            sock.sendto(recorded.datagram, recorded.target)


@asynccontextmanager
async def relaying(endpoint: str) -> AsyncIterator[Relay]:
    """Run a relay in front of `endpoint` for the duration of the block."""
    with ExitStack() as stack:
        async with trio.open_nursery() as nursery:
            relay = Relay(Address(*parse_endpoint(endpoint)), stack, nursery)
            nursery.start_soon(relay.inwards)
            yield relay
            nursery.cancel_scope.cancel()


def free_addresses(count: int) -> list[Address]:
    """Return loopback addresses that are currently unused."""
    with ExitStack() as stack:
        sockets = [stack.enter_context(udp(None, Address(LOOPBACK, 0))) for _ in range(count)]
        return [Address(*sock.getsockname()) for sock in sockets]


async def _receive(sock: socket.socket) -> tuple[bytes, tuple[str, int]]:
    while True:
        await trio.lowlevel.wait_readable(sock)
        with suppress(OSError):
            return sock.recvfrom(65_535)
