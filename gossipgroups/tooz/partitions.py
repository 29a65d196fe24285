"""A partitioner that does not miss members that join during its construction.

tooz's partitioner reads the members before it watches the group, so a member that joins in between never
enters the hash ring. This one watches first, and tolerates seeing a member twice.

It leaves out hosted members, because they have no partitioner, so nobody would do their share of the work.
"""

from contextlib import ExitStack
from typing import Any

from tooz import coordination, hashring, partitioner

from gossipgroups.protocol.ids import encode_name

MAX_WEIGHT = 1024
"""Maximum member weight. Peers choose their own weights, and each unit adds 32 points to the hash ring."""


class WatchingPartitioner(partitioner.Partitioner):
    """A tooz partitioner that registers its watches before it reads the members."""

    def __init__(
        self,
        coordinator: coordination.CoordinationDriver,
        group_id: bytes,
        partitions: int = partitioner.Partitioner.DEFAULT_PARTITION_NUMBER,
    ) -> None:
        # Skip `super().__init__`, which reads the members first.
        self.partitions = partitions
        self.group_id = group_id
        self._coord = coordinator
        self.ring: hashring.HashRing = hashring.HashRing([], partitions=partitions)
        with ExitStack() as undo:
            coordinator.watch_join_group(group_id, self._on_member_join)
            undo.callback(coordinator.unwatch_join_group, group_id, self._on_member_join)
            coordinator.watch_leave_group(group_id, self._on_member_leave)
            undo.callback(coordinator.unwatch_leave_group, group_id, self._on_member_leave)
            members = coordinator.get_members(group_id).get()
            for member in members:
                self._add_member(member)
            undo.pop_all()

    def _on_member_join(self, event: coordination.MemberJoinedGroup) -> None:
        self._add_member(event.member_id)

    def _on_member_leave(self, event: coordination.MemberLeftGroup) -> None:
        if event.member_id in self.ring.nodes:
            self.ring.remove_node(event.member_id)

    def _add_member(self, member: bytes) -> None:
        try:
            info = self._coord.get_member_info(self.group_id, member).get()
        except coordination.MemberNotJoined, coordination.GroupNotCreated:
            return  # the member already left; its leave event follows
        if member in self.ring.nodes:
            self.ring.remove_node(member)
        is_hosted = encode_name(info["node_name"]) != member
        if not is_hosted:
            self.ring.add_node(member, _weight(info["capabilities"]))


def _weight(capabilities_untrusted: Any) -> int:
    weight = capabilities_untrusted.get("weight", 1) if isinstance(capabilities_untrusted, dict) else 1
    return min(max(weight, 1), MAX_WEIGHT) if isinstance(weight, int) else 1
