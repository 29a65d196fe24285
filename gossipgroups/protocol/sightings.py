"""A node's direct observations of its peers. No rule about safety may read them.

They serve diagnostics, the timer of a repair, and the list of silent members that `ask` returns.
"""

from collections.abc import Mapping

from gossipgroups.protocol.ids import NodeId


class Sightings:
    """Per-node timings in seconds of node time, kept until the node's register is removed."""

    __slots__ = ("accusers", "changed_at", "last_seen_at", "now", "round_trips")

    def __init__(self) -> None:
        self.now: float = 0.0
        """When `copy` was called."""
        self.changed_at: Mapping[NodeId, float] = {}
        """When each node's status last changed locally. Set only on copies."""
        self.last_seen_at: dict[NodeId, float] = {}
        """When each node last sent a datagram while it was live."""
        self.round_trips: dict[NodeId, float] = {}
        """The latest RTT to each node."""
        self.accusers: Mapping[NodeId, tuple[NodeId, ...]] = {}
        """The nodes whose probes of each suspect failed. Set only on copies."""

    def copy(
        self, changed_at: Mapping[NodeId, float], accusers: Mapping[NodeId, tuple[NodeId, ...]], now: float
    ) -> Sightings:
        """Return a detached copy that another thread can read safely."""
        copied = Sightings()
        copied.now, copied.accusers = now, accusers
        copied.changed_at = dict(changed_at)
        copied.last_seen_at = self.last_seen_at.copy()
        copied.round_trips = self.round_trips.copy()
        return copied

    def forget(self, node_id: NodeId) -> None:
        """Remove all observations of a node."""
        for table in (self.last_seen_at, self.round_trips):
            table.pop(node_id, None)
