"""Decides whether capability updates are written immediately or, under load, in batches.

Members may publish their load continuously. If every update spread separately, the views would never
converge, which would delay joins and leaves. All nodes therefore write their updates simultaneously,
synchronised by the probe clock. The views converge shortly afterwards and are stable until the next batch.

The schedule affects only timing: clock skew costs extra datagrams, but not correctness.

Among n nodes, a burst of `BURST_DELIVERIES` / n updates is not batched, but at least `UNBATCHED_BURST` and at
most `SMALL_CLUSTER_BURST`.

If `Config.settle_retry` exceeds a third of `Config.gossip_interval`, as with `wan`, batches *overlap*:
several are in flight at once. A group then rarely converges between two renewals of a majority lease. With R
as a sixth of that lease, a renewal therefore waits for convergence only if it is queued in the first R of
every 4.3 R on the probe clock. All nodes thus pause their renewals together, which lets other claims
converge. The pause delays a ticket or its votes, but rarely both.
"""

from functools import lru_cache
from hashlib import blake2b
from math import floor

from gossipgroups.config import Config
from gossipgroups.protocol.spanning import BRANCHES
from gossipgroups.protocol.swim.live import LiveSet
from gossipgroups.protocol.swim.order import ProbeOrder
from gossipgroups.protocol.swim.shuffled import ShuffledOrder
from gossipgroups.protocol.token_bucket import TokenBucket

UNBATCHED_RATE, UNBATCHED_BURST = 10.0, 10.0
"""Cluster-wide rate (per second) and burst of updates that are written without batching."""
SMALL_CLUSTER_BURST, BURST_DELIVERIES = 30.0, 160
"""The largest burst, and the limit on updates times nodes. A small cluster rarely batches a handover."""
COOLDOWN = 2.0
"""Maximum seconds for which batching continues after a burst, while the token bucket refills."""
UPDATE_RATE = 300.0
"""Cluster-wide limit on updates per second. Above it, batches become less frequent and coalesce more."""
MAX_BATCH_DELAY = 2.0
"""Maximum seconds by which load postpones a batch. A short `convergence_deadline` reduces this."""
LEVEL_TIME_FRACTION = 0.2
"""Time allowed for a batch to cross one tree level, as a fraction of `settle_retry`."""
SMALL_CLUSTER_SPEEDUP = 3
"""Batch frequency multiplier for a cluster whose tree has a single level below the root."""
TRANSIT_ALLOWANCE, MAX_EARLIER_BATCHES = 2, 16
"""How long a batch is recognised: a multiple of its typical time in flight, and a limit in intervals."""
RENEWALS_PER_DEFERRAL = 4.3
"""At least four, so that a ticket and its votes are not both deferred. The fraction shifts the phase, so
that clock skew cannot divide the nodes every time.
"""
ROUNDING = 0.01
"""Minimum lead time of the next batch, as a fraction of the interval, to absorb rounding errors."""


class BatchSchedule:
    """Computes batch times from the cluster-wide probe clock in `order`."""

    def __init__(self, order: ProbeOrder | ShuffledOrder, live: LiveSet, config: Config) -> None:
        self._order = order
        self._live = live
        self._config = config
        self._free = TokenBucket(UNBATCHED_RATE, SMALL_CLUSTER_BURST + COOLDOWN * UNBATCHED_RATE)
        self._last: tuple[str, str] | None = None
        """The group and member of the latest update."""
        self._throttled_until = 0.0
        """The earliest time for the next batch under `UPDATE_RATE`."""
        self._max_delay = min(MAX_BATCH_DELAY, config.convergence_deadline / 4)
        self._is_overlapping = config.settle_retry > config.gossip_interval / SMALL_CLUSTER_SPEEDUP
        """Whether a batch may outlast its interval, as with `wan`."""
        self.level: float = LEVEL_TIME_FRACTION * config.settle_retry
        """Time allowed for a batch to cross one tree level, which is also the tolerated clock skew."""

    @property
    def interval(self) -> float:
        """The time between two batches."""
        return self._config.gossip_interval / (
            SMALL_CLUSTER_SPEEDUP if len(self._live) <= BRANCHES + 1 else 1
        )

    @property
    def spreading(self) -> float:
        """The time that a batch takes to reach all nodes."""
        return min(self._config.settle_retry, self.interval)

    def updated(self, group: str, member: str, now: float) -> None:
        """Record a capability update.

        A single member never triggers batching, because it may await each update before making the next.
        """
        if self._last != (group, member):
            self._last = group, member
            burst = min(SMALL_CLUSTER_BURST, BURST_DELIVERIES / max(1, len(self._live)))
            self._free.burst = max(UNBATCHED_BURST, burst) + COOLDOWN * UNBATCHED_RATE
            self._free.spend(1, now)
        self._throttled_until = min(max(self._throttled_until, now) + 1 / UPDATE_RATE, now + self._max_delay)

    def is_on(self, now: float) -> bool:
        """Return whether the update rate is high enough for batching."""
        return not self._free.has(COOLDOWN * UNBATCHED_RATE, now)

    def next(self, now: float) -> float:
        """Return the time of the next batch."""
        earliest, interval = max(now, self._throttled_until), self.interval
        clock = self._order.seconds(earliest)
        return earliest + (floor(clock / interval + ROUNDING) + 1) * interval - clock

    def is_spreading(self, now: float) -> bool:
        """Return whether `now` falls within the propagation window of a batch."""
        return (self._order.seconds(now) + self.level) % self.interval < self.level + self.spreading

    def may_defer_renewal(self, period: float, now: float) -> bool:
        """Return whether a lease's update, which recurs every `period` seconds, may wait for convergence.

        Where batches overlap, a group rarely converges between two renewals. Deferring them all would use up
        the lease, and deferring none would starve the group, so all nodes defer the same few.
        """
        return (
            not self._is_overlapping or self._order.seconds(now) % (RENEWALS_PER_DEFERRAL * period) < period
        )

    def root(self, now: float) -> int:
        """Return the digest that selects the tree root for the current batch."""
        return _digest(self._number(now))

    def recent_roots(self, levels: int, now: float) -> list[int]:
        """Return the digests of all batches that may be in flight, or none if batches do not overlap."""
        if not self._is_overlapping:
            return []
        number, transit = self._number(now), levels * self._config.settle_retry / self.interval
        oldest = number - min(number, floor(TRANSIT_ALLOWANCE * transit), MAX_EARLIER_BATCHES)
        return [_digest(recent) for recent in range(oldest, number + 1)]

    def _number(self, now: float) -> int:
        return floor((self._order.seconds(now) + 2 * self.level) / self.interval)


@lru_cache(maxsize=2 * MAX_EARLIER_BATCHES)
def _digest(number: int) -> int:
    return int.from_bytes(blake2b(number.to_bytes(8, "big"), digest_size=8).digest(), "big")
