"""The interface to a bound UDP socket, which sends and receives datagrams and reports closed ports.

Datagrams are returned unmodified, even if empty or oversized. Network errors never raise: they count as
packet loss, which the protocol tolerates.
"""

import socket
from collections.abc import Callable
from functools import lru_cache
from typing import Protocol

from gossipgroups.protocol.ids import Address
from gossipgroups.transport.turns import Turns

MAX_BATCH = 1024
"""Limit on datagrams or closed-port reports per call, so that a flood cannot starve timers."""

QUOTED = 64
"""Bytes of the original datagram returned with a closed-port report: enough for its header."""

RECEIVE_BUFFER = 4 * 1024 * 1024
"""Requested receive buffer size in bytes. Large, to retain datagrams while the process is paused."""


class Datagrams(Protocol):
    """A bound UDP socket, for use within one trio run."""

    @property
    def address(self) -> Address:
        """The bound local address, with the actual port if port 0 was requested."""

    @property
    def crashed(self) -> bool:
        """Whether a simulated crash occurred, in which case shutdown does not wait for the leave."""

    @property
    def stalled(self) -> bool:
        """Whether a simulated network has paused this process, so that its node runs no turns."""

    def receive(self) -> list[tuple[bytes, Address]]:
        """Return up to `MAX_BATCH` queued datagrams and their sources, oldest first, without blocking.

        More may remain after a full batch. Returns an empty list after `close`.
        """

    def send(self, datagram: bytes, address: Address) -> bool:
        """Send one datagram to a numeric address of the bound family. Does not block.

        Returns false if the buffer is full, the address is unreachable, the datagram is too long for UDP, or
        the socket is closed. True does not guarantee delivery.
        """

    def refused(self) -> list[tuple[Address, bytes]]:
        """Return up to `MAX_BATCH` addresses whose ports were reported closed since the last call.

        Each comes with up to `QUOTED` bytes of the original datagram. Reports are only hints, because
        firewalls also send these ICMP messages and attackers can forge them. Empty where unsupported.
        """

    async def readable(self) -> None:
        """Wait until `receive` or `refused` may return something. Always a checkpoint, and can be cancelled.

        May wake spuriously. Raises `trio.ClosedResourceError` if the socket is or becomes closed, and
        `trio.BusyResourceError` if another task is already waiting.
        """

    def schedule_turns(self, turn: Callable[[], float], slack: float) -> Turns:
        """Return the scheduler of the node that reads this socket. It may delay turns by `slack` seconds."""

    def close(self) -> None:
        """Close the socket and interrupt a pending `readable`. Idempotent."""


@lru_cache(maxsize=4096)
def numeric(sockaddr: tuple[str, int] | tuple[str, int, int, int]) -> Address:
    """Convert a socket address to an `Address`, dropping the IPv6 flow label and scope."""
    return Address(sockaddr[0], sockaddr[1])


def family(address: Address) -> socket.AddressFamily:
    """Return the socket address family of an address."""
    return socket.AF_INET6 if ":" in address.host else socket.AF_INET
