"""Indexes the live nodes by host and by address, so that counting the voters need not visit every node."""

from collections import Counter
from collections.abc import Collection, Iterable, KeysView

from gossipgroups.protocol.ids import Address, NodeId


class Hosts:
    """The hosts that have a live node."""

    def __init__(self) -> None:
        self._addresses: dict[NodeId, Address] = {}
        self._nodes_at: dict[Address, dict[NodeId, None]] = {}
        """A restarted process shares its address with its predecessor, until that is declared dead."""
        self._sizes: dict[str, int] = {}

    def __len__(self) -> int:
        return len(self._sizes)

    def __contains__(self, host: str) -> bool:
        return host in self._sizes

    @property
    def node_ids(self) -> KeysView[NodeId]:
        """The nodes in the index."""
        return self._addresses.keys()

    def put(self, node_id: NodeId, address: Address) -> None:
        """Add a node, or change its address."""
        if node_id in self._addresses:
            self.remove(node_id)
        self._addresses[node_id] = address
        self._nodes_at.setdefault(address, {})[node_id] = None
        self._sizes[address.host] = self._sizes.get(address.host, 0) + 1

    def remove(self, node_id: NodeId) -> None:
        """Remove a node that is in the index."""
        address = self._addresses.pop(node_id)
        del self._nodes_at[address][node_id]
        if not self._nodes_at[address]:
            del self._nodes_at[address]
        self._sizes[address.host] -= 1
        if not self._sizes[address.host]:
            del self._sizes[address.host]

    def nodes_at(self, address: Address) -> Collection[NodeId]:
        """Return the nodes that advertise an address."""
        return self._nodes_at.get(address, ())

    def with_only(self, node_ids: Iterable[NodeId]) -> set[str]:
        """Return the hosts that have no other nodes than these, which must be distinct and in the index."""
        counts = Counter(self._addresses[node_id].host for node_id in node_ids)
        return {host for host, count in counts.items() if count == self._sizes[host]}
