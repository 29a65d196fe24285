"""The live set: the sorted ids of all nodes that are alive or suspect, with a digest.

Nodes with equal live sets compute the same digest and assign the same index to each node, so they can
interpret each other's acknowledgement bitmaps.
"""

from bisect import bisect_left, insort
from functools import lru_cache

from gossipgroups.protocol.ids import NodeId
from gossipgroups.protocol.registers import REGISTER_CACHE, hash_bytes

_hash_of = lru_cache(maxsize=REGISTER_CACHE)(hash_bytes)
"""The hash of a node id, computed once for all nodes of a process."""


class LiveSet:
    """The sorted ids of the live nodes, suspects included. `version` counts modifications."""

    def __init__(self) -> None:
        self.ids: list[NodeId] = []
        self.suspects: set[NodeId] = set()
        self.busy: frozenset[NodeId] = frozenset()
        """The suspects whose kernels still accept connections. Replaced on every change."""
        self.lost: set[NodeId] = set()
        """The nodes that were declared dead without a sign of an exit, and may still be running."""
        self.disconnected: set[NodeId] = set()
        """Those of them whose TCP connection had closed, as that of a deleted pod does."""
        self.changed: set[NodeId] | None = None
        """The nodes that were added or removed since the witness's last step. `None` without a witness."""
        self.digest: int = 0
        self.version: int = 0

    def __len__(self) -> int:
        return len(self.ids)

    def __contains__(self, node_id: NodeId) -> bool:
        return self.index(node_id) is not None

    @property
    def healthy(self) -> int:
        """The number of peers that could confirm a suspicion: those that are not suspected."""
        return len(self.ids) - len(self.suspects) - 1

    @property
    def silent(self) -> int:
        """The number of suspects that are not known to be busy."""
        return len(self.suspects) - len(self.busy)

    def index(self, node_id: NodeId) -> int | None:
        """Return a node's index in the sorted ids, or `None` if it is not live."""
        index = bisect_left(self.ids, node_id)
        if index < len(self.ids) and self.ids[index] == node_id:
            return index
        return None

    def add(self, *node_ids: NodeId) -> None:
        """Add nodes that are not in the set."""
        for node_id in node_ids:
            insort(self.ids, node_id)
            self.digest ^= _hash_of(node_id)
        self.version += len(node_ids)
        if self.changed is not None:
            self.changed.update(node_ids)

    def remove(self, node_id: NodeId) -> None:
        """Remove a node that is in the set."""
        del self.ids[bisect_left(self.ids, node_id)]
        self.suspects.discard(node_id)
        self.digest ^= _hash_of(node_id)
        self.version += 1
        if self.changed is not None:
            self.changed.add(node_id)

    def suspect_mask(self) -> int:
        """Return a bitmap of the suspects' indices."""
        mask = 0
        for node_id in self.suspects:
            mask |= 1 << bisect_left(self.ids, node_id)
        return mask
