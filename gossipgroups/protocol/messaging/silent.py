"""The members that a request to a whole group misses, because their nodes have just fallen silent.

Such a node is declared dead after about two seconds, but may be running behind a short outage. The asker
therefore reports its members as failed. A node that has just joined, such as that of `gossipgroups ask`, has
not witnessed the death. Its seed sends it the records of those members, which is also its only evidence that
the node did not simply exit. They are sent once, so packet loss can hide those members from that asker.
"""

from collections.abc import Collection, Iterable, Iterator
from itertools import islice

from gossipgroups.protocol.groups.epochs import epoch_of, exists
from gossipgroups.protocol.groups.replica import Replica
from gossipgroups.protocol.ids import CLAIM_GROUPS, NodeId
from gossipgroups.protocol.registers import MembershipRegister, NodeRegister
from gossipgroups.protocol.state import State

FELL_SILENT = b"its node has fallen silent, and may still be running; the request was not sent"
MAX_AGE = 60
"""Seconds after a death for which a joining node gets the records. It applies its own `return_timeout`."""
MAX_RECORDS = 64
"""The limit for one joining node, so that a node with thousands of hosted members does not slow its start."""


def without_replaced(state: State, node_ids: Collection[NodeId]) -> list[NodeId]:
    """Return those dead nodes whose name and address no new process has taken."""
    if not node_ids:
        return []
    nodes = state.replica.nodes
    names = {nodes[node_id].name for node_id in state.live.ids}
    addresses = {nodes[node_id].address for node_id in state.live.ids}
    return [one for one in node_ids if nodes[one].name not in names and nodes[one].address not in addresses]


def records_of(replica: Replica, node_ids: Iterable[NodeId]) -> Iterator[MembershipRegister]:
    """Yield the records of the members that would be in their groups' views if these nodes were live."""
    for node_id in node_ids:
        for group, member in replica.members_by_node.get(node_id, ()):
            record = replica.records[group][member]
            is_current = exists(record.epoch) and record.epoch == epoch_of(replica, group)
            if is_current and record.capabilities is not None and group not in CLAIM_GROUPS:
                yield record


def records_for_joiner(state: State, dead: Iterable[NodeRegister]) -> list[MembershipRegister]:
    """Return the records of the members of those `dead` nodes that have recently fallen silent."""
    silent = state.live.lost - state.live.disconnected
    recent = [one.node_id for one in dead if one.node_id in silent and state.tombstones.age(one) < MAX_AGE]
    return list(islice(records_of(state.replica, without_replaced(state, recent)), MAX_RECORDS))
