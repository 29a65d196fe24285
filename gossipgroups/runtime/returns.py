"""Keeps track of the dead nodes that may still return, so that calls wait for them and `ask` lists them.

A node is declared dead after about two seconds of silence, but TCP survives much longer outages.

A node that has lost most of the hosts is probably cut off itself, so its `ask` lists their members beyond
that wait. Only losses that came together count, or machines that are replaced one by one would add up to a
majority. Times are in seconds.
"""

from math import inf

from gossipgroups.config import Config
from gossipgroups.protocol.groups.replica import Replica
from gossipgroups.protocol.groups.view import is_present
from gossipgroups.protocol.ids import NodeId
from gossipgroups.protocol.messaging.silent import records_of, without_replaced
from gossipgroups.protocol.node import Node
from gossipgroups.protocol.status import Status

AGE_PRECISION = 1.0
"""A tombstone travels with its age in whole seconds."""


class Returns:
    """Follows the nodes that were declared dead by silence alone, for up to `Config.return_timeout` each."""

    def __init__(self, config: Config) -> None:
        self.expected: frozenset[NodeId] = frozenset()
        self._timeout = config.return_timeout
        self._usual_suspicion = config.probe_period + config.silent_timeout
        self._suspected_at: dict[NodeId, float] = {}
        self._deadlines: dict[NodeId, float] = {}
        self._joined_at = inf
        self._losses: set[NodeId] = set()
        """The nodes that have fallen silent since this one last had a quiet moment with half of the hosts."""

    @property
    def next_deadline(self) -> float:
        """When the next wait ends."""
        return min(self._deadlines.values()) if self._deadlines else inf

    def update(self, node: Node, known_lost: frozenset[NodeId], now: float) -> None:
        """Update `expected`. Call this before a snapshot consumes the changes, with the last one's `lost`."""
        if node.state.nodes_changed:
            live = node.state.live
            if len(live) > 1:
                self._joined_at = min(self._joined_at, now)
            for node_id in live.lost - known_lost:
                self._deadlines[node_id] = self._start_of_wait(node_id, now) + self._timeout
                self._losses.add(node_id)
            self._losses &= live.lost
            self._suspected_at = {node_id: self._suspected_at.get(node_id, now) for node_id in live.suspects}
            self._drop_settled(node)
        self._deadlines = {
            node_id: deadline
            for node_id, deadline in self._deadlines.items()
            if now < deadline and not node.has_closed_port(node_id)
        }
        self.expected = frozenset(self._deadlines)
        is_quiet = not self.expected and not node.state.live.silent
        if is_quiet and not self._lost_majority(node):
            self._losses.clear()

    def has_gone(self, replica: Replica, group: str, member: str) -> bool:
        """Return whether a member is known to have left, or to have failed for good."""
        record = replica.records.get(group, {}).get(member)
        if record is None:
            # A node that started later has no records of dead nodes. Most members have their node's name.
            nodes = [node for node in replica.nodes.values() if node.name == member]
            return bool(nodes) and not any(
                node.status.live or node.node_id in self.expected for node in nodes
            )
        if record.node_id not in replica.nodes or is_present(replica, record):
            return False
        has_left = record.capabilities is None
        return has_left or record.node_id not in self.expected

    def silent_members(self, node: Node, group: str, now: float) -> list[str]:
        """Return the members that are missing from a group only because their nodes have gone silent."""
        state = node.state
        if len(state.replica.nodes) == len(state.live):  # all are live, which spares each `ask` a scan
            return []
        node_ids = {*(self.expected - state.live.disconnected), *self._silent_before_join(node, now)}
        node_ids.update(self._lost_majority(node))
        return sorted({one.member for one in records_of(state.replica, node_ids) if one.group == group})

    def _lost_majority(self, node: Node) -> list[NodeId]:
        """Return the lost nodes that may still be running, if most of the hosts are silent."""
        state, nodes = node.state, node.state.replica.nodes
        silent = [one for one in self._losses - state.live.disconnected if not node.has_closed_port(one)]
        lost = without_replaced(state, silent)
        if not lost:
            return []
        # Suspects count, because a node that is cut off takes a minute to declare dozens of peers dead.
        suspects = state.live.suspects - state.live.busy
        hosts = {nodes[node_id].address.host for node_id in (*lost, *state.live.ids)}
        heard_hosts = {nodes[node_id].address.host for node_id in state.live.ids if node_id not in suspects}
        return lost if 2 * len(heard_hosts) < len(hosts) else []

    def _silent_before_join(self, node: Node, now: float) -> list[NodeId]:
        """Return the recent deaths that this node has not witnessed. Only silent nodes come with records."""
        state, min_age = node.state, now - self._joined_at - AGE_PRECISION
        if min_age >= self._timeout:
            return []
        unwitnessed = [
            node_id
            for node_id, register in state.replica.nodes.items()
            if register.status is Status.DEAD
            and min_age <= state.tombstones.age(register) < self._timeout
            and node_id not in state.sightings.last_seen_at
            and not node.has_closed_port(node_id)
        ]
        return without_replaced(state, unwitnessed)

    def _start_of_wait(self, node_id: NodeId, now: float) -> float:
        """A long suspicion, as among two nodes or of a busy process, is already part of the wait."""
        return min(now, self._suspected_at.get(node_id, now) + self._usual_suspicion)

    def _drop_settled(self, node: Node) -> None:
        """Stop waiting for the nodes that have returned, or whose name or address a new process has taken."""
        lost = [node_id for node_id in self._deadlines if node_id in node.state.live.lost]
        awaited = without_replaced(node.state, lost)
        self._deadlines = {node_id: self._deadlines[node_id] for node_id in awaited}
