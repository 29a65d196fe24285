"""The events that a coordinator reports to the application.

Joins and leaves alternate for each member. Replaying a group's events yields its last reported view.
"""

from dataclasses import dataclass, field
from typing import Any, Literal

from gossipgroups.protocol.ids import Address, NodeId

Reason = Literal["left", "failed", "deleted", "replaced", "unknown"]
"""Why a member left. `MemberLeftGroup` describes each reason."""


@dataclass(frozen=True, slots=True)
class Event:
    """Base class for all events, which are frozen dataclasses.

    Ignore unknown types of event, because later releases may add some. Each callback gets its own copy of an
    event's `capabilities`. Streams share one copy, so do not modify it.
    """


@dataclass(frozen=True, slots=True)
class GroupEvent(Event):
    """Base class for the changes of a group.

    Attributes:
        group_id: The group that changed.
        converged: Whether every live node had this view of the group by then; see docs/concepts.md#events.
    """

    group_id: str
    converged: bool


@dataclass(frozen=True, slots=True)
class MemberJoinedGroup(GroupEvent):
    """The member `member_id` joined with `capabilities`, on the node with the gossip `address`."""

    member_id: str
    capabilities: Any = field(default=None, compare=False)
    address: Address | None = field(default=None, compare=False)


@dataclass(frozen=True, slots=True)
class MemberLeftGroup(GroupEvent):
    """The member `member_id` is no longer in the group, for a `reason`.

    - `left`: it left or was removed, its coordinator stopped, or its membership lease expired.
    - `failed`: its node crashed or is unreachable.
    - `deleted`: the group was deleted by a process that saw it as empty, for example because that process had
      not yet seen the member's join.
    - `replaced`: another running process took the id of one of this coordinator's members, for example during
      a partition or a pause.
    - `unknown`: the watch began during the change, or has missed events, so it knows only that the member is
      gone.
    """

    member_id: str
    reason: Reason


@dataclass(frozen=True, slots=True)
class MemberCapabilitiesUpdated(GroupEvent):
    """The member `member_id` has new `capabilities`."""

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
    """Base class for the changes of a node's status in the local view.

    Other nodes may see the change at a different time, or never. Once a stopping coordinator has announced
    its own leave, it emits no more events about other nodes.

    Attributes:
        node_id: The node's `NodeId`.
        name: The member id of its coordinator.
        address: Its gossip `Address`.
    """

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
    """Peers cannot reach the local node at its advertised address.

    See docs/troubleshooting.md#addressunreachable.
    """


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
    """A stream's reader was too slow: `count` events were dropped here.

    To lose fewer, read faster or pass a larger `buffer` to `events`. To keep a table of members, use
    `watch_group` or `views`, which catch up by themselves.
    """

    count: int
