"""Decides when joins, leaves, starts and stops wait, so that they spread in batches.

Every change of the live set restarts every round of convergence, so a steady stream of them would let none
finish. The first change opens a short *window*, in which others may follow. After that, nodes hold their own
changes until those of the window have converged, and then release them together, which opens the next window.
A batch thus lasts as long as a round, whatever the size and latency of the cluster.

The gate affects only timing. Failures, and nodes of older releases, ignore it and merely restart the round.
A node's first download does not count as changes.
"""

from __future__ import annotations

from math import inf

from gossipgroups.config import Config
from gossipgroups.protocol.swim.live import LiveSet
from gossipgroups.protocol.token_bucket import TokenBucket

UNGATED_RATE, UNGATED_BURST = 10.0, 20
"""Cluster-wide rate (per second) and burst of changes to the live set at which nothing is held."""
COOLDOWN_CHANGES = 20
"""Changes beyond the burst that are remembered, so that the gate stays in use between two batches."""
MAX_HOLD = 0.4
"""The longest hold, as a fraction of `leave_timeout`. A stop may get only half of that timeout."""
GRACE = 2
"""Delay before a release, as a multiple of `settle_pace`, in which all nodes learn of the convergence."""


class ChangeGate:
    """Tracks the windows. Times are in seconds on the node's clock."""

    def __init__(self, live: LiveSet, config: Config) -> None:
        self._live = live
        self._config = config
        self._free = TokenBucket(UNGATED_RATE, UNGATED_BURST + COOLDOWN_CHANGES)
        self._version = live.version
        self._closes_at = self._opens_at = -inf
        self.max_hold: float = MAX_HOLD * config.leave_timeout

    def holds(self, now: float) -> bool:
        """Return whether a change must wait."""
        return self._closes_at <= now < self._opens_at and not self._free.has(COOLDOWN_CHANGES, now)

    @property
    def opens_at(self) -> float:
        """When the changes that are being held are due at the latest."""
        return self._opens_at

    def turn_ended(self, unreported_since: float, now: float, *, is_fetching: bool) -> None:
        """Start or end a batch. `unreported_since` is the time of the oldest unreported change."""
        config = self._config
        changes, self._version = self._live.version - self._version, self._live.version
        if is_fetching:
            return
        for _ in range(min(changes, UNGATED_BURST + COOLDOWN_CHANGES)):
            self._free.spend(1, now)
        if changes and now >= self._opens_at:
            self._closes_at = now + config.settle_retry
            self._opens_at = self._closes_at + self.max_hold
        if unreported_since > self._closes_at:
            self._opens_at = min(self._opens_at, now + GRACE * config.settle_pace)
