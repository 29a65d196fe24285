"""Keeps pinging dead nodes, because they may merely be on the other side of a partition.

Each is pinged about once per `reach_interval` across the cluster, unless a live node has taken over the
address. A node whose port was closed is still pinged at a tenth of that rate, because a rejecting firewall is
indistinguishable from a closed port.

A live node draws one dead node per interval, so the rate falls once the dead outnumber the live. After months
of lost machines, a new partition would then heal slowly. In that state, each node sends a second ping, to one
of the latest deaths. Diverting the first ping instead would slow the healing of an old partition.
"""

from collections.abc import Iterable
from itertools import islice
from math import inf

from gossipgroups.protocol.groups.replica import Replica
from gossipgroups.protocol.ids import Address, NodeId, Random
from gossipgroups.protocol.joining.pacing import jittered
from gossipgroups.protocol.registers import NodeRegister
from gossipgroups.protocol.swim.live import LiveSet

CLOSED_PORT_WEIGHT = 0.1
"""Ping rate for dead nodes whose port was closed, relative to other dead nodes."""


class DeadNodes:
    """The dead nodes that one node still contacts. Times are in seconds on the node's clock."""

    def __init__(self, replica: Replica, live: LiveSet, reach_interval: float, random: Random) -> None:
        self._replica = replica
        self._live = live
        self._reach_interval = reach_interval
        self._random = random
        self._silent: dict[NodeId, None] = {}
        """Dead nodes that may merely be partitioned, oldest first."""
        self._closed: dict[NodeId, None] = {}
        """Dead nodes whose port was closed."""
        self.deadline: float = inf
        """When `due` must be called."""

    def add(self, node_id: NodeId, now: float) -> None:
        """Start contacting a node that was declared dead."""
        self._silent[node_id] = None
        if self.deadline == inf:
            self.deadline = now + self._reach_interval * self._random.random()

    def forget(self, node_id: NodeId) -> None:
        """Stop contacting a node that is no longer dead or was removed from the replica."""
        self._silent.pop(node_id, None)
        self._closed.pop(node_id, None)

    def has_closed_port(self, node_id: NodeId) -> bool:
        """Return whether a dead node's port has been found closed since its death."""
        return node_id in self._closed

    def on_refused(self, address: Address) -> None:
        """Record a closed port, which reduces the ping rate for dead nodes at that address."""
        for node_id in [dead for dead in self._silent if self._replica.nodes[dead].address == address]:
            del self._silent[node_id]
            self._closed[node_id] = None

    def latest(self, count: int) -> list[NodeRegister]:
        """Return the most recently failed nodes that may merely be partitioned."""
        return [self._replica.nodes[node_id] for node_id in islice(reversed(self._silent), count)]

    def due(self, own: Address, now: float) -> list[Address]:
        """Return at most two addresses to ping now. `own` is this node's."""
        if now < self.deadline:
            return []
        self.deadline = now + jittered(self._reach_interval, self._random)
        if not self._silent and not self._closed:
            self.deadline = inf
            return []
        return self._pick(own)

    def _pick(self, own: Address) -> list[Address]:
        # Every live node draws once per interval, so each pings with the probability `weight / live nodes`.
        weight = len(self._silent) + CLOSED_PORT_WEIGHT * len(self._closed)
        drawn = self._random.random() * max(len(self._live), weight)
        if drawn >= weight:
            return []
        candidates = list(self._silent if drawn < len(self._silent) else self._closed)
        chosen = [candidates[self._random.randrange(len(candidates))]]
        if weight > len(self._live):
            chosen += self._draw_recent()
        return self._addresses_of(dict.fromkeys(chosen), own)

    def _draw_recent(self) -> list[NodeId]:
        """Draw one of the latest n deaths, for n live nodes. A position without a death gives none."""
        position = self._random.randrange(max(1, len(self._live)))
        return list(islice(reversed(self._silent), position, position + 1))

    def _addresses_of(self, node_ids: Iterable[NodeId], own: Address) -> list[Address]:
        """Return the addresses of dead nodes, and forget each node whose address a live one has taken."""
        nodes = self._replica.nodes
        addresses = []
        for node_id in node_ids:
            address = nodes[node_id].address
            is_taken_over = address == own or any(nodes[live].address == address for live in self._live.ids)
            if is_taken_over:
                self.forget(node_id)
            else:
                addresses.append(address)
        return addresses
