"""The keys that a running node accepts, as the application's threads see them."""

from math import inf

from gossipgroups.process.clocks import monotonic
from gossipgroups.protocol.keys import PLAIN, Key, KeyRing


class NodeKeys:
    """The gossip loop updates this, and any thread may read it."""

    def __init__(self) -> None:
        self.ring: KeyRing | None = None
        """`None` until the node has published its state, and if it has no keys."""
        self.secret_keys: dict[str, Key] = {}
        """The ring's keys other than `PLAIN`, by id. It is replaced, and never changed."""
        self._removed_at: dict[str, float] = {}

    def update(self, ring: KeyRing | None) -> None:
        """Note the node's current ring."""
        if ring is None or ring is self.ring:
            return
        for key in () if self.ring is None else self.ring.keys:
            if key not in ring.keys:
                self._removed_at[key.id] = monotonic()
        self.ring, self.secret_keys = ring, {key.id: key for key in ring.keys if key is not PLAIN}

    def seconds_since_removal(self, key: Key) -> float | None:
        """Return for how long the node has not accepted a key, or `None` if that is not known to be so."""
        if self.ring is None or key in self.ring.keys:
            return None
        return monotonic() - self._removed_at.get(key.id, -inf)
