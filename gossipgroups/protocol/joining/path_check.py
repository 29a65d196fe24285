"""Checks that full-size datagrams arrive from the peers that serve a download.

On a path with a small MTU, the large replies are lost while the small ones bring a trickle of changes. That
looks like a finished download under churn. A download that has not ended with equal digests therefore asks
its peer for a `Padding` datagram, which is as large as any reply.
"""

from gossipgroups.protocol.groups.replica import Replica
from gossipgroups.protocol.ids import NodeId

MISSES_TO_BLAME = 5
"""Acks without the requested padding from which the path is the likely cause. Random loss spares some."""
MAX_PEERS = 1024
"""Bounds the peers that are remembered. A node may wait for its seeds through many of their restarts."""


class PathCheck:
    """What one download knows of the paths from its peers."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._is_proven: dict[NodeId, bool] = {}
        """For each peer that was asked, whether its padding has arrived."""
        self._misses = 0

    @property
    def loses_large_datagrams(self) -> bool:
        """Whether acks keep arriving, but no peer's padding does."""
        return self._misses >= MISSES_TO_BLAME and not any(self._is_proven.values())

    def is_doubted(self, peer: NodeId) -> bool:
        """Return whether a peer has yet to show that its large datagrams arrive."""
        register = self._replica.nodes.get(peer)
        if register is not None and register.is_outdated:
            return False  # it may send no padding, and the start must blame its release instead of the path
        return not self._is_proven.get(peer, False)

    def on_request(self, peer: NodeId) -> None:
        """Record that a peer is being asked for padding."""
        if len(self._is_proven) >= MAX_PEERS:
            self._is_proven = {}
        self._is_proven.setdefault(peer, False)

    def on_padding(self, sender: NodeId) -> None:
        """Record a full-size datagram."""
        if sender in self._is_proven:
            self._is_proven[sender] = True

    def on_ack(self, sender: NodeId) -> None:
        """Record the end of a round. The padding is sent before the ack."""
        if sender in self._is_proven and self.is_doubted(sender):
            self._misses += 1
