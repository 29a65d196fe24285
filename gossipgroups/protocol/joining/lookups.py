"""Schedules extra lookups of the seed names while no seed is live.

The seeds may have been replaced at new addresses. Until a node finds them there, they and the nodes that join
through them are a second cluster, which runs every job again.

One node that finds them is enough. Nodes therefore take turns, `SEED_SEEKERS` at a time in the order of the
live set, so that the rate of lookups does not grow with the cluster.

The node at index i of n first resolves the seeds after floor(i / `SEED_SEEKERS`) intervals, and then every
ceil(n / `SEED_SEEKERS`) intervals. The interval is `lost_seed_interval`. A long stall also causes a
lookup (`absences.py`).
"""

from collections.abc import Callable
from math import ceil, inf

from gossipgroups.protocol.ids import NodeId
from gossipgroups.protocol.swim.live import LiveSet

SEED_SEEKERS = 2
"""While no seed is live, a cluster of any size resolves them about as often as this many nodes would."""


class Lookups:
    """One node's schedule. Times are in seconds on the node's clock."""

    def __init__(self, me: NodeId, live: LiveSet, interval: float) -> None:
        self._me = me
        self._live = live
        self._interval = interval
        self.on_due: Callable[[], object] | None = None
        """Starts a lookup, later in the caller's loop. `None` if the seeds cannot change."""
        self.deadline: float = inf
        """When `update` must be called."""

    def enable(self, on_due: Callable[[], object]) -> None:
        """Schedule lookups from now on, because the seeds can change."""
        self.on_due = on_due

    def update(self, has_lost_seeds: bool, now: float) -> None:
        """Start, continue or end the lookups."""
        if self.on_due is None or not has_lost_seeds:
            self.deadline = inf
            return
        if self.deadline == inf:
            self.deadline = now + self._interval * ((self._live.index(self._me) or 0) // SEED_SEEKERS)
        if self.deadline <= now:
            turns = max(1, ceil(len(self._live) / SEED_SEEKERS))
            self.deadline = now + turns * self._interval
            self.on_due()
