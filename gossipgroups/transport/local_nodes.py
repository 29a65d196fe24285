"""What a starting node can learn about the other nodes on its host."""

from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import NamedTuple, Protocol

from gossipgroups.protocol.ids import Address
from gossipgroups.transport.udp.interface import Datagrams


class LocalNode(NamedTuple):
    """A node's description of itself."""

    label: str
    cluster: str
    key_ids: tuple[str, ...]
    """As the node advertises them."""
    key_file: str | None
    phase: str
    is_opening: bool
    node_id: str


class LocalNodes(Protocol):
    """A network's substitute for the per-user sockets."""

    def listing(
        self, datagrams: Datagrams, describe: Callable[[], LocalNode]
    ) -> AbstractContextManager[None]:
        """Show the node of this socket to the others on its host, for the duration of a block."""

    def beside(self, bind: Address) -> list[LocalNode]:
        """Return the nodes that would answer a coordinator that binds this address."""
