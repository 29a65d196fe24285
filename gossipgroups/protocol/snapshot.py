"""What a coordinator holds at one moment, in frozen values that any thread may read.

A snapshot never changes. The gossip loop publishes a new one before it reports a change. So a snapshot that
is read after an operation, an event or a callback includes the change that this was about.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import lru_cache
from itertools import chain
from operator import attrgetter
from types import MappingProxyType
from typing import Any

from gossipgroups.errors import GroupNotCreated, MemberNotJoined
from gossipgroups.protocol.groups.epochs import epoch_of, exists
from gossipgroups.protocol.groups.view import capabilities_of
from gossipgroups.protocol.ids import Address, NodeId
from gossipgroups.protocol.keys import PLAIN, unpack_key_ids
from gossipgroups.protocol.registers import REGISTER_CACHE, NodeRegister, PresenceRegister
from gossipgroups.protocol.state import State
from gossipgroups.protocol.status import Status

View = Mapping[str, PresenceRegister]

PIECES = 128
"""Parts of the map of all groups. A change copies one of them."""


class Pieces(Mapping[str, View]):
    """The views of all groups, in a mapping that never changes.

    A changed copy shares all pieces without changes. To copy everything takes longer than the change itself
    when there are thousands of groups.
    """

    __slots__ = ("_pieces",)

    def __init__(self, pieces: Mapping[int, Mapping[str, View]] = MappingProxyType({})) -> None:
        self._pieces = pieces

    def __getitem__(self, group: str) -> View:
        return self._pieces[hash(group) % PIECES][group]

    def __iter__(self) -> Iterator[str]:
        return chain.from_iterable(self._pieces.values())

    def __len__(self) -> int:
        return sum(map(len, self._pieces.values()))

    def but(self, changes: Mapping[str, View | None]) -> Pieces:
        """Returns a copy with other views of some groups. `None` stands for a group that is gone."""
        changed: dict[int, dict[str, View]] = {}
        for group, view in changes.items():
            place = hash(group) % PIECES
            if place not in changed:
                changed[place] = dict(self._pieces.get(place, {}))
            if view is None:
                changed[place].pop(group, None)
            else:
                changed[place][group] = view
        return Pieces({**self._pieces, **changed})


@dataclass(frozen=True, slots=True)
class NodeInfo:
    """A node as this coordinator holds it."""

    node_id: NodeId
    name: str
    address: Address
    status: Status
    incarnation: int
    key_ids: tuple[str, ...] = ()
    """Ids of the keys that the node holds, first that of the key that it seals with. Empty without keys."""

    @classmethod
    def of(cls, register: NodeRegister) -> NodeInfo:
        """What a node's register says."""
        return cls(
            register.node_id,
            register.name,
            register.address,
            register.status,
            register.incarnation,
            unpack_key_ids(register.key_ids),
        )


_info_of = lru_cache(maxsize=REGISTER_CACHE)(NodeInfo.of)
"""`NodeInfo.of`, computed once for all coordinators of a process."""


@dataclass(frozen=True, slots=True)
class MemberInfo:
    """A member of a group, and its node."""

    group_id: str
    member_id: str
    capabilities: Any
    node_id: NodeId
    node_name: str
    address: Address


@dataclass(frozen=True, slots=True)
class Snapshot:
    """Groups with their current views, and nodes. `sequence` counts the events that came before it."""

    views: Pieces = field(default_factory=Pieces)
    registers: Mapping[NodeId, NodeRegister] = field(default_factory=dict)
    sequence: int = 0

    def groups(self) -> frozenset[str]:
        """The groups that exist."""
        return frozenset(self.views)

    def view(self, group: str) -> View:
        """The members of a group. Raises `GroupNotCreated`."""
        try:
            return self.views[group]
        except KeyError:
            raise GroupNotCreated(group) from None

    def capabilities(self, group: str, member: str) -> Any:
        """A fresh copy of a member's capabilities. Raises `GroupNotCreated`, `MemberNotJoined`."""
        return capabilities_of(self._presence(group, member))

    def members(self, group: str) -> dict[str, Any]:
        """The members of a group, each with a fresh copy of its capabilities. Raises `GroupNotCreated`."""
        return {member: self.capabilities(group, member) for member in self.view(group)}

    def member(self, group: str, member: str) -> MemberInfo:
        """Everything that is known of a member. Raises `GroupNotCreated`, `MemberNotJoined`."""
        presence = self._presence(group, member)
        node = self.registers[presence.node_id]
        capabilities = self.capabilities(group, member)
        return MemberInfo(group, member, capabilities, node.node_id, node.name, node.address)

    def nodes(self) -> tuple[NodeInfo, ...]:
        """All nodes, sorted by name. Dead and departed nodes are included until they are forgotten."""
        infos = map(_info_of, self.registers.values())
        return tuple(sorted(infos, key=attrgetter("name", "node_id")))

    def count_nodes(self) -> dict[str, int]:
        """How many nodes have each status."""
        found = Counter(each.status for each in self.registers.values())
        return {str(status): found[status] for status in Status}

    def without_key(self, key_id: str) -> tuple[str, ...]:
        """The names of live nodes that do not hold a key."""
        return self._live_names(lambda node: _told(key_id) not in _held(node))

    def sealing_with(self, key_id: str) -> tuple[str, ...]:
        """The names of live nodes that seal with a key."""
        return self._live_names(lambda node: _held(node)[0] == _told(key_id))

    def _live_names(self, which: Callable[[NodeInfo], bool]) -> tuple[str, ...]:
        return tuple(node.name for node in self.nodes() if node.status.live and which(node))

    def next(self, state: State, sequence: int) -> Snapshot:
        """Make the next snapshot from the changes that `state` has noted, and clear these there."""
        views = self.views
        registers: Mapping[NodeId, NodeRegister] = self.registers
        if state.changed_groups:
            views = views.but(
                {
                    group: MappingProxyType(state.shown(group))
                    if exists(epoch_of(state.replica, group))
                    else None
                    for group in state.changed_groups
                }
            )
            state.changed_groups.clear()
        if state.nodes_changed:
            registers = state.replica.nodes.copy()
            state.nodes_changed = False
        return Snapshot(views, registers, sequence)

    def _presence(self, group: str, member: str) -> PresenceRegister:
        presence = self.view(group).get(member)
        if presence is None:
            raise MemberNotJoined(group, member)
        return presence


def _held(node: NodeInfo) -> tuple[str, ...]:
    """The ids of a node's keys. Without any, it sends and accepts plain datagrams."""
    return node.key_ids or (PLAIN.id,)


def _told(key_id: str) -> str:
    """The id of a key as nodes tell it. An old key may have the one that stands for plain datagrams."""
    return PLAIN.id if key_id == PLAIN.packed_id.hex() else key_id
