"""Decides how long a node waits for its application to take a grant, and when others should go first.

The wait doubles after each miss, so that a job starts even if every member's event loop is slow. A shard is
idle meanwhile, so a node whose loop is the only slow one *stands back* before its wait becomes long: it takes
a penalty, and so gains only the shards for which no other member has room.
"""

from __future__ import annotations

from collections.abc import Collection
from math import inf

from gossipgroups.jobs.rules.record import MAX_HOLD, Participant
from gossipgroups.protocol.backoff import backoff

TAKE_TIMEOUT, MAX_TAKE_TIMEOUT = 1.0, 3600.0
"""The range of the time, in seconds, in which the application must take a grant."""
TOLERATED_DELAY = 4.0
"""The longest wait, in seconds, for a shard that another member could start."""
RECOVERY_TIME = MAX_HOLD
"""Seconds without a longer delay after which a node stops standing back."""
POLL_INTERVAL = 1.0
"""Seconds between the wakeups with which a node that stands back measures its application's delay."""


class Patience:
    """The grants of one job that this node's application has missed in succession."""

    def __init__(self) -> None:
        self.stands_back = False
        self._misses = 0
        self._has_slow_peer = False
        """Whether another member has also been unresponsive since the first of these misses."""
        self._late_at = -inf
        """When the application was last known to be blocked."""

    @property
    def timeout(self) -> float:
        """Seconds in which the application must take its next grant."""
        return backoff(self._misses, initial=TAKE_TIMEOUT, maximum=MAX_TAKE_TIMEOUT)

    def add_miss(self, now: float) -> None:
        """Record that a grant was taken back."""
        self._misses += 1
        self._late_at = now

    def reset(self) -> None:
        """Forget the misses, because the application works again."""
        self.stands_back = False
        self._misses = 0
        self._has_slow_peer = False

    def step(self, others: Collection[Participant], responded_at: float, now: float) -> None:
        """Update `stands_back`, given when the application last looked for grants."""
        if not self._misses:
            return
        candidates = [other.claim for other in others if other.claim.is_candidate]
        self._has_slow_peer |= any(claim.is_unresponsive for claim in candidates)
        has_prompt_peers = bool(candidates) and not self._has_slow_peer
        self.stands_back = has_prompt_peers and self.timeout > TOLERATED_DELAY
        # The application is polled only while the node stands back, so no other time counts as recovery.
        if not self.stands_back or now - responded_at > TOLERATED_DELAY:
            self._late_at = now
        elif responded_at - self._late_at >= RECOVERY_TIME:
            self.reset()
