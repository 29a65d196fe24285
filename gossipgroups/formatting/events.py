"""Formats events as text, escaping the names that peers chose."""

from collections.abc import Mapping

from gossipgroups.formatting.rows import Fields, plain
from gossipgroups.formatting.text import printable

TEXT_FORMATS: Mapping[str, str] = {
    "Started": "{member_id} listens on {address} (node {node_id}, cluster {cluster})",
    "Serving": "health, metrics and a live page at {url}",
    "MemberJoinedGroup": "{group_id}: {member_id} joined",
    "MemberLeftGroup": "{group_id}: {member_id} is gone ({reason})",
    "MemberCapabilitiesUpdated": "{group_id}: {member_id} has new capabilities",
    "GroupCreated": "{group_id}: group created",
    "GroupDeleted": "{group_id}: group deleted",
    "NodeJoined": "node {name} joined ({address})",
    "NodeSuspected": "node {name} is suspected by {accuser} ({address})",
    "NodeFailed": "node {name} failed ({address})",
    "NodeLeft": "node {name} left ({address})",
    "AddressUnreachable": "peers cannot reach this process at {address}",
    "DeclaredDead": "this process was declared dead (reported by {told_by}); rejoining",
    "Isolated": "this process lost contact with all peers",
    "Reconnected": "this process regained contact with its peers",
    "EventsLost": "{count} events were lost: the output was blocked or read too slowly",
    "OperationFailed": "{operation} failed: {message}",
    "CommandFailed": "{group_id}: the --on-change command failed: {message}; retrying within {seconds} s",
    "Stopping": "stopping ({cause}): leaving all groups",
    "Stopped": "stopped",
}
"""Formats of the text lines. Other events are printed only as JSON."""
UNKNOWN = "another node"
"""Placeholder for a node whose name is unknown."""


def describe(event: str, values: Fields) -> str | None:
    """Format an event as text, or return `None` if it has no text format."""
    text = TEXT_FORMATS.get(event)
    if text is None:
        return None
    escaped = {
        key: UNKNOWN if value is None else printable(str(plain(value))) for key, value in values.items()
    }
    suffix = "" if values.get("converged", True) else " (not converged)"
    return f"{text.format_map(escaped)}{suffix}"
