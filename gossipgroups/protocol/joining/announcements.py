"""Announces this node's new address to a few peers, until one acks.

A peer believes the move only after it has probed the old address in vain, or a clone could move its original.
The same `Config.fanout` peers are therefore greeted every `Config.probe_timeout_min`. After
`ANNOUNCEMENTS_PER_PEER` attempts, the node picks other peers and doubles the interval, up to
`Config.seed_interval`.
"""

from collections.abc import Callable
from math import inf

from gossipgroups.config import Config
from gossipgroups.protocol.backoff import backoff
from gossipgroups.protocol.groups.replica import Replica
from gossipgroups.protocol.ids import NodeId, Peer
from gossipgroups.protocol.swim.live import LiveSet

ANNOUNCEMENTS_PER_PEER = 16
"""Announcements of a new address to one set of peers, which need time to probe the old address."""


class Announcements:
    """One node's schedule. Times are in seconds on the node's clock."""

    def __init__(
        self, replica: Replica, live: LiveSet, config: Config, sample_peers: Callable[[], list[NodeId]]
    ) -> None:
        self._replica = replica
        self._live = live
        self._config = config
        self._sample_peers = sample_peers
        self._sent = 0
        self._receivers: list[NodeId] = []
        self.deadline: float = inf
        """When `take_due` must be called."""

    @property
    def is_active(self) -> bool:
        """Whether the address has changed, and no peer has acked since."""
        return self.deadline < inf

    def begin(self, now: float) -> None:
        """Start announcing a new address."""
        self.deadline, self._sent = now, 0

    def end(self) -> None:
        """Stop announcing."""
        self.deadline = inf

    def take_due(self, now: float) -> list[Peer]:
        """Return the peers to greet now, and schedule the next announcement."""
        earlier_sets, sent_to_this_set = divmod(self._sent, ANNOUNCEMENTS_PER_PEER)
        if sent_to_this_set == 0:
            self._receivers = self._sample_peers()
        self.deadline = now + backoff(
            earlier_sets, initial=self._config.probe_timeout_min, maximum=self._config.seed_interval
        )
        self._sent += 1
        return [self._replica.nodes[node_id].peer for node_id in self._receivers if node_id in self._live]
