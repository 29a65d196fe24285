"""The events that a coordinator reports to the application.

Joins and leaves alternate for each member. Replaying a group's events yields its last reported view.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, Literal

from gossipgroups.protocol.ids import Address, NodeId

Reason = Literal["left", "failed", "deleted", "replaced", "unknown"]
"""Why a member left.

- `left`: it left, or its coordinator stopped.
- `failed`: its node failed.
- `deleted`: its group was deleted.
- `replaced`: another running process joined with the id of one of this coordinator's members.
- `unknown`: the watch began during the change, or missed events and is receiving only the net changes.
"""


@dataclass(frozen=True, slots=True)
class Event:
    """Base class for all events."""


@dataclass(frozen=True, slots=True)
class GroupEvent(Event):
    """A group changed. `converged` is true if every live node had the same view of the group by then."""

    group_id: str
    converged: bool


@dataclass(frozen=True, slots=True)
class MemberJoinedGroup(GroupEvent):
    """A member joined a group. `address` is its coordinator's address."""

    member_id: str
    capabilities: Any = field(default=None, compare=False)
    address: Address | None = field(default=None, compare=False)


@dataclass(frozen=True, slots=True)
class MemberLeftGroup(GroupEvent):
    """A member is no longer in a group."""

    member_id: str
    reason: Reason


@dataclass(frozen=True, slots=True)
class MemberCapabilitiesUpdated(GroupEvent):
    """A member's capabilities changed."""

    member_id: str
    capabilities: Any = field(default=None, compare=False)


@dataclass(frozen=True, slots=True)
class GroupCreated(GroupEvent):
    """A group was created."""


@dataclass(frozen=True, slots=True)
class GroupDeleted(GroupEvent):
    """A group was deleted."""


@dataclass(frozen=True, slots=True)
class NodeEvent(Event):
    """A node's status changed in the local view. Other nodes may see this at a different time, or never."""

    node_id: NodeId
    name: str
    address: Address


@dataclass(frozen=True, slots=True)
class NodeJoined(NodeEvent):
    """A node joined the cluster, or came back after being declared dead."""


@dataclass(frozen=True, slots=True)
class NodeSuspected(NodeEvent):
    """A node failed a probe. It may still refute the suspicion.

    `accuser` is the name of the probing node, or `None` if unknown.
    """

    accuser: str | None = field(default=None, compare=False)


@dataclass(frozen=True, slots=True)
class NodeFailed(NodeEvent):
    """A node was declared dead: it crashed or is unreachable."""


@dataclass(frozen=True, slots=True)
class NodeLeft(NodeEvent):
    """A node left the cluster gracefully."""


@dataclass(frozen=True, slots=True)
class AddressUnreachable(NodeEvent):
    """Peers cannot reach the local node at its advertised address."""


@dataclass(frozen=True, slots=True)
class DeclaredDead(NodeEvent):
    """Peers declared the local node dead. It has refuted this and is rejoining.

    `told_by` is the name of the reporting node, or `None` if unknown.
    """

    told_by: str | None = None


@dataclass(frozen=True, slots=True)
class Isolated(NodeEvent):
    """The local node lost contact with all peers and has started declaring them dead."""


@dataclass(frozen=True, slots=True)
class Reconnected(NodeEvent):
    """The local node regained contact with a peer after `Isolated`."""


@dataclass(frozen=True, slots=True)
class EventsLost(Event):
    """The reader of a stream was too slow: `count` events were dropped here."""

    count: int
