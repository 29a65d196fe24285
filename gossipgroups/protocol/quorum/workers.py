"""Follows which live nodes could run a node's jobs."""

from collections.abc import Iterable, Iterator

from gossipgroups.protocol.groups.replica import Replica
from gossipgroups.protocol.ids import CLAIM_GROUPS, STATUS_PREFIX, NodeId
from gossipgroups.protocol.quorum.absent import ANY_JOB, Tags, tags_of
from gossipgroups.protocol.quorum.standing import ClaimRecords
from gossipgroups.protocol.registers import MembershipRegister
from gossipgroups.protocol.swim.live import LiveSet

_CLAIM_GROUPS = frozenset(CLAIM_GROUPS)


class Workers:
    """The members of the groups in which a node has jobs or, if it has none, all nodes with claims.

    A worker stays one for as long as it has claims. It may still be cleaning up after it has left the group,
    or after a successor has taken its member id.
    """

    def __init__(self, me: NodeId, replica: Replica, live: LiveSet) -> None:
        self.ids: set[NodeId] = set()
        self.groups: frozenset[str] = frozenset()
        self.tags: Tags = frozenset([ANY_JOB])
        self.called_tags: Tags = frozenset()
        """The groups in which the node has jobs, or has had some and is still a member."""
        self._called_groups: frozenset[str] = frozenset()
        self._me = me
        self._replica = replica
        self._live = live

    def set_groups(self, groups: frozenset[str]) -> None:
        """Follow other groups from now on."""
        if not self.groups:
            self.ids.clear()
        self.groups, self.tags = groups, tags_of(groups) or frozenset([ANY_JOB])
        self._called_groups = groups.union(filter(self._is_in, self._called_groups - groups))
        self.called_tags = tags_of(self._called_groups)
        self.ids = set(filter(self._stays_worker, self.ids))
        self.add(self._live.ids)

    def add(self, node_ids: Iterable[NodeId]) -> None:
        """Add those of these live nodes that are workers."""
        for node_id in node_ids:
            if node_id not in self.ids and any(map(self._makes_worker, self._records_of(node_id))):
                self.ids.add(node_id)

    def on_record(self, record: MembershipRegister) -> bool:
        """Handle a new membership record, and return whether the workers have changed."""
        node_id = record.node_id
        if node_id not in self.ids:
            is_new = self._makes_worker(record) and node_id in self._live
            if is_new:
                self.ids.add(node_id)
            return is_new
        is_relevant_leave = record.capabilities is None and (
            record.group in self.groups or record.group in _CLAIM_GROUPS
        )
        if is_relevant_leave and not self._stays_worker(node_id):
            self.ids.remove(node_id)
            return True
        return False

    def tags_of(self, node_id: NodeId) -> Tags:
        """Return the groups in which a node could run jobs, for peers that have jobs in other groups."""
        tags = tags_of(record.group for record in self._records_of(node_id) if self._is_own_member(record))
        if self.claims_of(node_id):
            tags |= {ANY_JOB}
        return tags | self.tags if node_id in self.ids else tags

    def claims_of(self, node_id: NodeId) -> ClaimRecords:
        """Return a node's claims. The member id of each record begins with the job's id."""
        return {
            record.member.partition("/")[0]: record.capabilities
            for record in self._records_of(node_id)
            if _is_claim(record) and record.capabilities is not None
        }

    def _is_in(self, group: str) -> bool:
        """Return whether the node itself is a member of a group."""
        record = self._replica.records.get(group, {}).get(self._replica.nodes[self._me].name)
        return record is not None and record.capabilities is not None

    def _stays_worker(self, node_id: NodeId) -> bool:
        records = self._records_of(node_id)
        return any(_is_claim(record) or self._makes_worker(record) for record in records)

    def _makes_worker(self, record: MembershipRegister) -> bool:
        if record.capabilities is None:
            return False
        if not self.groups:
            return _is_claim(record)
        return record.group in self.groups and self._is_own_member(record)

    def _is_own_member(self, record: MembershipRegister) -> bool:
        """Hosted members run no jobs."""
        node = self._replica.nodes.get(record.node_id)
        return node is not None and record.member == node.name

    def _records_of(self, node_id: NodeId) -> Iterator[MembershipRegister]:
        for group, member in self._replica.members_by_node.get(node_id, ()):
            record = self._replica.records[group][member]
            if record.capabilities is not None:
                yield record


def _is_claim(record: MembershipRegister) -> bool:
    return record.group in _CLAIM_GROUPS and not record.member.startswith(STATUS_PREFIX)
