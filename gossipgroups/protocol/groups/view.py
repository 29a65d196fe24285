"""Group views: each group's members according to the local replica.

A member is in the view if its record has capabilities, belongs to the group's current odd epoch, and names a
live node. A view is thus a pure function of the stored registers. `view_of` computes it from scratch, and
`Views` maintains it incrementally.

The failure detector never modifies membership records. A dead node's members disappear from all views, and
reappear unchanged if the node refutes its death.
"""

from collections.abc import Mapping
from math import inf
from types import MappingProxyType
from typing import Any, NamedTuple

from gossipgroups.events import MemberJoinedGroup, Reason
from gossipgroups.protocol.groups.epochs import epoch_of, exists
from gossipgroups.protocol.groups.replica import Change, Replica
from gossipgroups.protocol.ids import NodeId
from gossipgroups.protocol.registers import (
    GroupRegister,
    MembershipRegister,
    NodeRegister,
    decode_capabilities,
)


class MemberChange(NamedTuple):
    """A member's state in a report, for watches. Unlike an event, it does not depend on the previous one."""

    group: str
    member: str
    record: MembershipRegister | None
    """`None` if the member is absent."""
    node: NodeRegister | None = None
    converged: bool = False
    reasons: Mapping[NodeId, Reason] = MappingProxyType({})
    """Why each node has lost the member since the previous report. A watch may have begun with any."""
    outdated_at: float = inf
    """The first `Snapshot.version` that shows a later state of the member than this change."""
    is_update: bool = False
    """Whether the member has stayed on one node since the last report."""
    is_from_snapshot: bool = False
    """Whether it is a net change, whose record may show a local update that is not yet written."""


def is_present(replica: Replica, record: MembershipRegister) -> bool:
    """Return whether a membership record belongs in its group's view."""
    node = replica.nodes.get(record.node_id)
    return (
        record.capabilities is not None
        and node is not None
        and node.status.live
        and exists(record.epoch)
        and record.epoch == epoch_of(replica, record.group)
    )


def view_of(replica: Replica, group: str) -> dict[str, MembershipRegister]:
    """Compute the view of a group from the replica alone."""
    members = replica.records.get(group, {})
    return {member: p for member, p in members.items() if is_present(replica, p)}


def joined(record: MembershipRegister, node: NodeRegister | None, *, converged: bool) -> MemberJoinedGroup:
    """Build the join event for a member. `node` is the member's node, if known."""
    return MemberJoinedGroup(
        record.group,
        converged,
        record.member,
        capabilities_of(record),
        None if node is None else node.address,
    )


def capabilities_of(record: MembershipRegister) -> Any:
    """Return the capabilities of a member as a new object, or `None` if it has left."""
    return None if record.capabilities is None else decode_capabilities(record.capabilities)


class Views:
    """The views of all groups, and their digests. `apply` keeps them up to date."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._views: dict[str, dict[str, MembershipRegister]] = {}
        self.digests: dict[str, int] = {}
        self.touched: dict[str, dict[str, MembershipRegister | None]] = {}
        """Members that changed since the last `compare_views`, with their records at that time, by group."""

    def __getitem__(self, group: str) -> Mapping[str, MembershipRegister]:
        return self._views.get(group, {})

    def copy(self, group: str) -> dict[str, MembershipRegister]:
        """Return a copy of a view. After a deletion, this is several times faster than `dict(view)`."""
        return self._views.get(group, {}).copy()

    def apply(self, change: Change) -> None:
        """Update the views after a change to the replica."""
        for register in (change.old, change.new):
            if isinstance(register, MembershipRegister):
                self._check(register.group, register.member)
            elif isinstance(register, GroupRegister):
                for member in list(self._replica.records.get(register.group, ())):
                    self._check(register.group, member)
            elif isinstance(register, NodeRegister):
                if _live(change.old) != _live(change.new):
                    for group, member in self._replica.members_by_node.get(register.node_id, ()):
                        self._check(group, member)
                break

    def _check(self, group: str, member: str) -> None:
        """Add, update or remove a member so that the view matches the replica."""
        view = self._views.setdefault(group, {})
        old = view.get(member)
        record = self._replica.records.get(group, {}).get(member)
        new = record if record is not None and is_present(self._replica, record) else None
        if new is not old:
            digest = self.digests.get(group, 0)
            if old is not None:
                digest ^= old.hash
                del view[member]
            if new is not None:
                digest ^= new.hash
                view[member] = new
            self.digests[group] = digest
            self.touched.setdefault(group, {}).setdefault(member, old)
        if not view:
            del self._views[group]
            self.digests.pop(group, None)


def _live(register: object) -> bool:
    return isinstance(register, NodeRegister) and register.status.live
