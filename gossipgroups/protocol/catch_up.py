"""Decides when a joining node has caught up although its digest never matches, as under constant churn."""

from __future__ import annotations

from gossipgroups.protocol.ids import NodeId

MAX_CATCH_UP_ROUNDS = 8
"""Consecutive near-empty replies after which a join is complete, apart from changes still in flight."""
MAX_SERVERS = 1024
"""Bounds the senders of replies that are remembered between two acks."""


class CatchUp:
    """Counts the rounds of a join. A full reply has `repair_datagrams` datagrams."""

    def __init__(self, repair_datagrams: int) -> None:
        self.unserved: int = 0
        """Consecutive acks that came without a reply."""
        self._repair_datagrams = repair_datagrams
        self._served_by: set[NodeId] = set()
        self._short_replies = 0
        self._changes = 0

    @property
    def is_complete(self) -> bool:
        """Whether the replica has nearly stopped changing."""
        return self._short_replies > MAX_CATCH_UP_ROUNDS

    def on_reply(self, sender: NodeId) -> None:
        """Record that a node has sent registers or hashes, which may answer this node's request."""
        if len(self._served_by) < MAX_SERVERS:
            self._served_by.add(sender)

    def on_ack(self, sender: NodeId) -> None:
        """End a round. A node at its reply limit still acks, which is no sign of having caught up."""
        self.unserved = 0 if sender in self._served_by else self.unserved + 1
        self._served_by = set()

    def count_reply(self, changes: int) -> None:
        """Count a served round, after which the replica has had this many changes in all."""
        added, self._changes = changes - self._changes, changes
        # A truncated reply has at least one register per datagram.
        self._short_replies = 0 if added >= self._repair_datagrams / 2 else self._short_replies + 1
