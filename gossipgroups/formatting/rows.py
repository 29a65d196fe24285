"""The groups, members and nodes of a snapshot, as rows of JSON values.

Shared by the command line, the admin socket and the web application. Later releases may add fields, but must
not remove any.
"""

import math
from collections.abc import Iterator, Mapping
from typing import Any

from gossipgroups.protocol.ids import Address, NodeId
from gossipgroups.protocol.sightings import Sightings
from gossipgroups.protocol.snapshot import NodeInfo, Snapshot

Fields = dict[str, Any]

MAX_DEPTH = 32
"""Maximum nesting depth of capabilities. Deeper levels are elided to avoid a stack overflow."""


def group_rows(snapshot: Snapshot) -> Iterator[Fields]:
    """Yield all groups with their members, sorted by name."""
    for group in sorted(snapshot.groups()):
        members = sorted(snapshot.view(group))
        yield {"group_id": group, "members": len(members), "member_ids": members}


def member_rows(snapshot: Snapshot, group: str) -> Iterator[Fields]:
    """Yield the members of a group with their nodes, sorted by name. Raises `GroupNotCreated`."""
    for member in sorted(snapshot.view(group)):
        yield member_row(snapshot, group, member)


def member_row(snapshot: Snapshot, group: str, member: str) -> Fields:
    """Return the row for a member, including its node's details."""
    info = snapshot.member(group, member)
    return {
        "group_id": group,
        "member_id": member,
        "capabilities": plain(info.capabilities),
        "node_id": info.node_id.hex(),
        "address": str(info.address),
        "status": str(snapshot.registers[info.node_id].status),
        "busy": info.node_id in snapshot.busy,
        "cordoned": snapshot.is_cordoned(info.node_id),
    }


def node_row(snapshot: Snapshot, node: NodeInfo) -> Fields:
    """Return the row for a node."""
    return {
        "node_id": node.node_id.hex(),
        "name": node.name,
        "address": str(node.address),
        "status": str(node.status),
        "incarnation": node.incarnation,
        "key_ids": list(node.key_ids),
        "live": node.status.live,
        "busy": node.busy,
        "cordoned": node.status.live and snapshot.is_cordoned(node.node_id),
    }


def node_rows(snapshot: Snapshot, sightings: Sightings | None = None) -> Iterator[Fields]:
    """Yield all nodes, sorted by name. `live` is false for nodes that are dead or have left.

    The last four fields are the local node's own observations, and are empty if unknown.
    """
    seen = Sightings() if sightings is None else sightings

    def since(times: Mapping[NodeId, float], node_id: NodeId) -> float | None:
        return round(seen.now - times[node_id], 3) if node_id in times else None

    for node in snapshot.nodes():
        round_trip = seen.round_trips.get(node.node_id)
        yield {
            **node_row(snapshot, node),
            "status_seconds": since(seen.changed_at, node.node_id),
            "heard_seconds": since(seen.last_seen_at, node.node_id),
            "round_trip_seconds": None if round_trip is None else round(round_trip, 6),
            "accusers": [accuser.hex() for accuser in seen.accusers.get(node.node_id, ())],
        }


def plain(value: Any, depth: int = 0) -> Any:
    """Convert a value to a JSON-serialisable form.

    Bytes become hex and addresses "host:port". Mapping keys, infinity and NaN become strings. Containers
    nested deeper than `MAX_DEPTH` become "…".
    """
    match value:
        case Address():
            return str(value)
        case bytes():
            return value.hex()
        case None | bool() | int() | str():
            return value
        case float():
            return value if math.isfinite(value) else str(value)
        case Mapping() | list() | tuple() if depth == MAX_DEPTH:
            return "…"
        case Mapping():
            return {str(plain(key, depth + 1)): plain(item, depth + 1) for key, item in value.items()}
        case list() | tuple():
            return [plain(item, depth + 1) for item in value]
        case _:
            return str(value)
