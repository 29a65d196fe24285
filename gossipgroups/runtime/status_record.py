"""Publishes how some of a node's work is going, in a record that is no claim, and that older jobs ignore."""

from collections.abc import Callable
from math import inf

from gossipgroups.protocol.groups.rules import Command, Join, Leave, Update
from gossipgroups.protocol.ids import STATUS_GROUP, NodeId, status_name
from gossipgroups.protocol.snapshot import Snapshot
from gossipgroups.runtime.calls import Operation


def read_status(snapshot: Snapshot, subject: str, node_id: NodeId) -> bytes | None:
    """Return what a node has published about a subject."""
    record = snapshot.claims.get(STATUS_GROUP, {}).get(status_name(subject, node_id))
    return None if record is None else record.capabilities


class StatusRecord:
    """Keeps this node's record about a subject up to date.

    It compares the value with the snapshot, and so also repeats a write that failed or that a peer undid.
    """

    def __init__(self, subject: str, node_id: NodeId, submit: Callable[[Operation], None]) -> None:
        self.deadline = inf
        self._subject = subject
        self._node_id = node_id
        self._submit = submit

    def write(self, value: bytes | None, snapshot: Snapshot, delay: float, now: float) -> None:
        """Write the value, or remove the record, once the record has differed for `delay` seconds."""
        stored = read_status(snapshot, self._subject, self._node_id)
        if value == stored:
            self.deadline = inf
            return
        if now >= self.deadline:
            self._submit(Operation(self._command_for(value, is_stored=stored is not None)))
            self.deadline = inf
        self.deadline = min(self.deadline, now + delay)

    def _command_for(self, value: bytes | None, *, is_stored: bool) -> Command:
        name = status_name(self._subject, self._node_id)
        if value is None:
            return Leave(STATUS_GROUP, name, own=True)
        return (
            Update(STATUS_GROUP, name, value) if is_stored else Join(STATUS_GROUP, name, value, create=True)
        )
