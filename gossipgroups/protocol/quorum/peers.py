"""Selects and groups the live nodes that the quorum rules count, watch, ask or ping.

A live node is *present* unless it is known to have exited.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator
from itertools import chain, filterfalse

from gossipgroups.protocol.ids import Address, NodeId
from gossipgroups.protocol.quorum.exits import Exits
from gossipgroups.protocol.quorum.hosts import Hosts
from gossipgroups.protocol.quorum.lease import Ackers
from gossipgroups.protocol.quorum.workers import Workers
from gossipgroups.protocol.registers import NodeRegister
from gossipgroups.protocol.state import State


class Peers:
    """One witness's view of the live nodes."""

    def __init__(self, state: State, workers: Workers, exits: Exits) -> None:
        self.hosts = Hosts()
        """The live nodes, as of the witness's last step."""
        self._state = state
        self._workers = workers
        self._exits = exits

    def exited(self) -> set[NodeId]:
        """Return the live nodes whose exit the failure detector has yet to find."""
        return self._exits.node_ids & self.hosts.node_ids

    def in_order(self, *, only_workers: bool = False) -> Iterator[NodeId]:
        """Return the other present nodes, workers first. They follow this node's id, to spread the load.

        The result is lazy, because a large cluster has far more of them than most callers need.
        """
        ids = self._state.live.ids
        position, is_worker = bisect_left(ids, self._state.me), self._workers.ids.__contains__
        ring = ids[position + 1 :] + ids[:position]
        ordered = chain(filter(is_worker, ring), filterfalse(is_worker, () if only_workers else ring))
        return filterfalse(self._exits.node_ids.__contains__, ordered)

    def watched_nodes(self) -> Iterator[NodeRegister]:
        """Yield the nodes in other processes, with those first whose exits matter most."""
        nodes, own_listener = self._state.replica.nodes, self._state.own.listener
        # The exited ones come last. A new connection would show that they have not exited after all.
        for node_id in chain(self.in_order(), sorted(self.exited())):
            if nodes[node_id].listener != own_listener:
                yield nodes[node_id]

    def is_local(self, node: NodeRegister) -> bool:
        """Return whether a node is known to run on this machine."""
        return _machine_of(node) == _machine_of(self._state.own)

    def has_remote_worker(self) -> bool:
        """Return whether a present worker is on another machine."""
        nodes = self._state.replica.nodes
        return not all(self.is_local(nodes[node_id]) for node_id in self.in_order(only_workers=True))

    def other_hosts(self) -> list[Ackers]:
        """Return the peers on each other host."""
        hosts = self._group_by(lambda node: node.address.host)
        hosts.pop(self._state.own.address.host, None)
        return list(hosts.values())

    def other_worker_machines(self) -> list[Ackers]:
        """Return the peers on each other machine that has a worker. Any forwarded port may lead to one."""
        machines = self._group_by(_machine_of)
        machines.pop(_machine_of(self._state.own), None)
        return [node_ids for node_ids in machines.values() if not self._workers.ids.isdisjoint(node_ids)]

    def _group_by[K](self, key: Callable[[NodeRegister], K]) -> dict[K, Ackers]:
        nodes, suspects = self._state.replica.nodes, self._state.live.suspects
        groups: dict[K, Ackers] = {}
        for node_id in sorted(self.in_order(), key=suspects.__contains__):
            groups.setdefault(key(nodes[node_id]), []).append(node_id)
        return groups

    def silent(self) -> set[NodeId]:
        """Return the suspects that may be on the other side of a partition."""
        live = self._state.live
        return {node_id for node_id in live.suspects - live.busy if node_id not in self._exits}

    def outnumbers_busy_machines(self) -> bool:
        """Return whether this node may start shards without the acks of the busy suspects.

        Their kernels answer, but they may be running with their datagrams lost, and then regard this node as
        busy. Of two such sides, only the larger one may start, or else the one with the lowest address.
        """
        live, nodes = self._state.live, self._state.replica.nodes
        if live.busy.isdisjoint(self._workers.ids) or len(self.hosts) - len(live.suspects) > len(live.busy):
            return True  # which saves visiting every node
        present = [self._state.me, *self.in_order()]
        heard = {str(_machine_of(nodes[node_id])) for node_id in present if node_id not in live.suspects}
        busy = {str(_machine_of(nodes[node_id])) for node_id in present if node_id in live.busy} - heard
        return len(heard) > len(busy) or (len(heard) == len(busy) and min(heard) < min(busy))

    def hosts_of(self, node_ids: Iterable[NodeId]) -> set[str]:
        """Return the hosts of nodes that are in the replica."""
        nodes = self._state.replica.nodes
        return {nodes[node_id].address.host for node_id in node_ids}


def _machine_of(node: NodeRegister) -> str | Address:
    """Return a value that two nodes share only if they run on the same machine."""
    return node.address if node.is_forwarded else node.address.host
