"""Seedless discovery on a simulated network."""

import trio

from gossipgroups.protocol.ids import Address
from gossipgroups.testing.sockets import SimulatedUdp


class SharedDirectory:
    """The addresses of all coordinators of one cluster, on all hosts of a simulated network.

    The real directory, by contrast, is per user and per machine.
    """

    is_directory = True

    def __init__(self, announced: set[Address], udp: SimulatedUdp) -> None:
        self._announced = announced
        self._udp = udp
        self._own: Address | None = None

    async def announce(self, address: Address, node_id: bytes) -> None:
        """Add the address of this coordinator."""
        await trio.lowlevel.checkpoint()
        await self.withdraw()
        self._own = address
        self._announced.add(address)

    async def withdraw(self) -> None:
        """Remove the address of this coordinator."""
        if self._own is not None:
            self._announced.discard(self._own)

    async def addresses(self) -> tuple[Address, ...]:
        """Return the addresses of the other coordinators, excluding crashed ones."""
        await trio.lowlevel.checkpoint()
        return tuple(
            address
            for address in sorted(self._announced)
            if address != self._own and address in self._udp.sockets
        )

    def describe(self) -> tuple[str, ...]:
        """Describe this discovery source for error messages."""
        return ("the simulated network",)
