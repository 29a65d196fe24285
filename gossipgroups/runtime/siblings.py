"""Lets the processes of a listed host, the *siblings*, find each other through the per-user directory.

The door (`door.py`) is not enough: its holder may be frozen, and a busy owner of jobs answers at no port
after all of its peers have stopped. A founder must have met each sibling (`protocol/quorum/founding.py`).
"""

import trio

from gossipgroups.discovery.doors import door_port
from gossipgroups.discovery.local_directory import STALE_SECONDS
from gossipgroups.protocol.ids import Address
from gossipgroups.protocol.node import Node
from gossipgroups.transport.network import Network

MAX_NAME_CHARACTERS = 50
"""The part of the cluster's name that an entry has, so that the entry's name is valid too."""


class Siblings:
    """One node's entry in the directory."""

    def __init__(self, cluster: str, network: Network, node: Node) -> None:
        # Under a name of its own, or a program without seeds would join through it.
        name = f"door {door_port(cluster)} {cluster[:MAX_NAME_CHARACTERS]}"
        self._directory = network.directory(name, for_siblings=True)
        self._node = node

    async def find(self) -> tuple[Address, ...]:
        """Announce this node, and then return the others, so that one of any two finds the other."""
        own = self._node.state.own
        await self._directory.announce(own.address, own.node_id)
        return tuple(other for other in await self._directory.addresses() if other.host == own.address.host)

    async def stay_announced(self) -> None:
        """Renew the entry until cancelled, because other processes remove old ones."""
        while True:
            await trio.sleep(STALE_SECONDS / 2)
            await self.find()

    async def withdraw(self) -> None:
        """Remove the entry, even if cancelled."""
        await self._directory.withdraw()
