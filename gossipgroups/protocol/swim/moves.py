"""Verifies address changes by probing the old address.

A new address may be advertised by a clone of a node's machine while the original is still running, so it is
accepted only if the old address no longer responds.
"""

from gossipgroups.protocol.ids import NodeId, Peer
from gossipgroups.protocol.swim.holder_checks import StartProbe
from gossipgroups.protocol.swim.probe import Purpose

MOVED_SECONDS = 10.0
"""Seconds for which an old address is assumed to be unresponsive after a failed probe."""


class Moves:
    """Caches probes of old addresses. `probe` starts them, and `answered` receives the results."""

    def __init__(self, probe: StartProbe) -> None:
        self._probe = probe
        self._pending: dict[NodeId, Peer] = {}
        """The nodes that are being probed, with their registered addresses."""
        self._silent: dict[Peer, float] = {}
        """When each peer was found unresponsive."""
        self._now = 0.0

    def has_moved_away(self, peer: Peer, now: float) -> bool:
        """Return whether a node's registered address is known to be unresponsive. If not, probe it."""
        self._now = now
        self._silent = {other: at for other, at in self._silent.items() if now - at < MOVED_SECONDS}
        if peer not in self._silent:
            # If an earlier address is still being probed, the result applies to that address.
            self._pending.setdefault(peer.node_id, peer)
            self._probe(peer.node_id, Purpose.MOVE, now)
        return peer in self._silent

    def answered(self, node_id: NodeId, is_there: bool) -> None:
        """Record a probe result."""
        peer = self._pending.pop(node_id, None)
        if peer is not None and not is_there:
            self._silent[peer] = self._now
