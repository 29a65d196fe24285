"""Warns when a node has lost all other hosts.

The event `Isolated` would not do for this. A short gap in a pair's traffic causes it, whereas the workers of
a host that is cut off never get it, because they still hear each other.
"""

from collections.abc import Iterable
from math import inf

from gossipgroups.events import Event, NodeFailed
from gossipgroups.process.logs import logger
from gossipgroups.protocol.ids import NodeId
from gossipgroups.protocol.snapshot import Snapshot
from gossipgroups.runtime.logs.node_log import is_reminder_due


class IsolationLog:
    """Logs the isolations of the coordinator called `name`: each once, and only a few if they recur."""

    __slots__ = ("_count", "_logged", "_logged_at", "_name")

    def __init__(self, name: str) -> None:
        self._name = name
        self._count = 0
        self._logged, self._logged_at = 0, -inf

    def report(self, events: Iterable[Event], snapshot: Snapshot, own_id: NodeId, now: float) -> None:
        """Count an isolation if these events complete one. `snapshot` already reflects them."""
        if not _has_lost_last_other_host(events, snapshot, own_id):
            return
        self._count += 1
        if is_reminder_due(self._count, self._logged, now - self._logged_at):
            self._logged, self._logged_at = self._count, now
            logger.warning(
                "coordinator %(coordinator)r is isolated from all other hosts (%(count)d time(s) since its "
                "start): this host is cut off, or they have all failed. Run 'gossipgroups check' here",
                coordinator=self._name,
                count=self._count,
            )


def _has_lost_last_other_host(events: Iterable[Event], snapshot: Snapshot, own_id: NodeId) -> bool:
    """Return whether the last node on another host has fallen silent, as opposed to leaving or exiting."""
    lost_hosts = {
        event.address.host
        for event in events
        if isinstance(event, NodeFailed) and event.node_id in snapshot.lost
    }
    if not lost_hosts or own_id not in snapshot.registers:
        return False
    here = {snapshot.registers[own_id].address.host}
    live_hosts = {node.address.host for node in snapshot.registers.values() if node.status.live}
    return bool(lost_hosts - here) and not live_hosts - here
