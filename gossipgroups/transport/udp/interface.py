"""The interface of a bound UDP socket: receives and sends datagrams, and reports closed ports.

Datagrams are returned as they came, also empty and oversize ones. Errors of the network never raise. The
datagram is lost then, and the protocol makes up for that.
"""

from __future__ import annotations

import socket
from functools import lru_cache
from typing import Protocol

from gossipgroups.protocol.ids import Address

MAX_BATCH = 1024
"""How many datagrams, or closed ports, one call returns. During a flood, timers must still get their turn."""

QUOTED = 64
"""How many bytes are returned of a datagram that was sent to a closed port. They contain its header."""

RECEIVE_BUFFER = 4 * 1024 * 1024
"""Size to ask the kernel for, in bytes. Datagrams that arrive while the process is stopped should not be
lost."""


class Datagrams(Protocol):
    """A bound UDP socket, for the tasks of one trio run."""

    @property
    def address(self) -> Address:
        """The local address that is bound. After a bind to port 0, it has the port that the system chose."""

    @property
    def crashed(self) -> bool:
        """Whether the program has crashed on a simulated network, so that nobody waits for its leave."""

    @property
    def stalled(self) -> bool:
        """Whether a simulated network has frozen this process, so that its node takes no turns."""

    def receive(self) -> list[tuple[bytes, Address]]:
        """Returns the datagrams that wait, the oldest first, each with its source. Does not block.

        At most `MAX_BATCH`: after a full list, more may wait. Empty after `close`.
        """

    def send(self, datagram: bytes, address: Address) -> bool:
        """Send one datagram to a numeric address of the bound family. Does not block.

        Returns false if the datagram was not sent: the buffer is full, the address is not reachable, the
        datagram is too long for UDP, or the socket is closed. Even after true, it may get lost.
        """

    def refused(self) -> list[tuple[Address, bytes]]:
        """Returns the addresses whose ports were reported closed since the last call, at most `MAX_BATCH`.

        Each comes with the first bytes of the datagram that was sent there, as many as the report quotes, at
        most `QUOTED`. A report proves nothing: over a network it is an ICMP message, which firewalls send,
        too, and which others can forge. Always empty on systems without such reports.
        """

    async def readable(self) -> None:
        """Wait until `receive` or `refused` may return something. Always a checkpoint, and can be cancelled.

        Sometimes returns although there is nothing. Raises `trio.ClosedResourceError` if the socket is closed
        before or meanwhile, and `trio.BusyResourceError` if another task waits already.
        """

    def close(self) -> None:
        """Close the socket, and end a `readable` that waits. May be called again."""


@lru_cache(maxsize=4096)
def numeric(sockaddr: tuple[str, int] | tuple[str, int, int, int]) -> Address:
    """Returns the address that a socket gives, without the flow label and scope of IPv6."""
    return Address(sockaddr[0], sockaddr[1])


def family(address: Address) -> socket.AddressFamily:
    """Returns whether an address is of IPv4 or IPv6, as sockets name it."""
    return socket.AF_INET6 if ":" in address.host else socket.AF_INET
