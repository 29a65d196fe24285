"""Finds and caches relays for nodes that are not directly reachable.

If only one peer can reach a target, a random choice of relays usually misses it, and the target flaps between
suspect and alive. Each suspicion therefore increases the number of relays until one succeeds, and that relay
is preferred from then on. Suspicions that end in death count too, because the target may return.

The number of relays grows by `GROWTH` at most six times, and returns to normal once a relay has succeeded. A
target's state is discarded when it acks directly or leaves, or after `DETOUR_TTL` without use.
"""

from itertools import islice
from typing import NamedTuple

from gossipgroups.protocol.ids import NodeId

DETOUR_TTL = 600.0
"""Seconds before an unused entry expires. It must outlast the N periods needed to probe N peers in turn."""
GROWTH = 4
"""Factor by which the relay count grows after each suspicion."""


class _Detour(NamedTuple):
    at: float
    """Time of the last update."""
    suspicions: int = 0
    relay: NodeId | None = None
    """The relay that last reached the target."""


class Detours:
    """Relay preferences by target. Times are in seconds on the node's clock."""

    def __init__(self) -> None:
        self._detours: dict[NodeId, _Detour] = {}

    def suspicion_ended(self, target: NodeId, now: float) -> None:
        """Record that the relays failed to reach a suspect that may still be alive."""
        known = self._recent(target, now)
        self._set(target, _Detour(now, 1 if known is None else known.suspicions + 1))

    def found(self, target: NodeId, relay: NodeId, now: float) -> None:
        """Record that `relay` reached the target."""
        known = self._recent(target, now)
        if known is not None:
            self._set(target, _Detour(now, known.suspicions, relay))

    def forget(self, target: NodeId) -> None:
        """Discard the relay preference for a target that acked directly or left."""
        self._detours.pop(target, None)

    def relay(self, target: NodeId, now: float) -> NodeId | None:
        """Return the preferred relay for a target, if any."""
        known = self._recent(target, now)
        return None if known is None else known.relay

    def factor(self, target: NodeId, now: float) -> int:
        """Return the multiplier for the number of relays."""
        known = self._recent(target, now)
        return 1 if known is None or known.relay else GROWTH ** min(known.suspicions, 6)

    def _set(self, target: NodeId, detour: _Detour) -> None:
        """Store an entry and evict expired ones, because entries for dead nodes are never looked up again."""
        self._detours.pop(target, None)
        self._detours[target] = detour
        for oldest in list(islice(self._detours, 2)):
            self._recent(oldest, detour.at)

    def _recent(self, target: NodeId, now: float) -> _Detour | None:
        known = self._detours.get(target)
        if known is not None and now - known.at >= DETOUR_TTL:
            del self._detours[target]
            return None
        return known
