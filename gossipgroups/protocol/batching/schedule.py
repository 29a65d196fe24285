"""Decides when the members of a node update their capabilities: at once, or in batches if there are many.

Agents may tell all the time how busy they are. If each update spread and settled alone, the views would
never be equal, and joins and leaves would wait for that. So all nodes make their updates at the same moments,
as the probe clock tells them. A moment later all views are equal, and nothing changes until the next batch.

The schedule only decides when something is done. Nodes with unequal clocks send more datagrams, and nothing
else goes wrong.
"""

from __future__ import annotations

from hashlib import blake2b
from math import floor

from gossipgroups.config import Config
from gossipgroups.protocol.spanning import BRANCHES
from gossipgroups.protocol.swim.live import LiveSet
from gossipgroups.protocol.swim.order import ProbeOrder
from gossipgroups.protocol.swim.shuffled import ShuffledOrder
from gossipgroups.protocol.token_bucket import Budget

FREE_RATE, FREE_BURST = 10.0, 10.0
"""Updates by all members that are made at once, in a second and at one moment."""
MEMORY = 2.0
"""After many updates, batches go on for up to this many seconds: while less than `MEMORY` · `FREE_RATE` of
the budget is left."""
UPDATE_RATE = 300.0
"""Updates a second that all members make together. If there are more, the batches are further apart, and each
member makes fewer."""
FURTHEST = 2.0
"""Seconds by which many updates put the next batch off at most. It is less if `convergence_deadline` is
short."""
LEVEL = 0.2
"""The time that a batch gets for each level of the tree, as a share of `settle_retry`."""
SMALL = 3
"""How many times as often batches are made in a cluster whose tree has one level below its root."""
ROUNDING = 0.01
"""The share of an interval by which the next batch must be ahead, as times are rounded."""


class BatchSchedule:
    """The batches of one node. `order` has the probe clock, which all nodes share."""

    __slots__ = ("_config", "_free", "_furthest", "_last", "_live", "_order", "_paid_until", "level")

    def __init__(self, order: ProbeOrder | ShuffledOrder, live: LiveSet, config: Config) -> None:
        self._order = order
        self._live = live
        self._config = config
        self._free = Budget(FREE_RATE, FREE_BURST + MEMORY * FREE_RATE)
        self._last: tuple[str, str] | None = None
        """The member that was updated last, and its group."""
        self._paid_until = 0.0
        """No batch is made before this time, so that `UPDATE_RATE` is kept."""
        self._furthest = min(FURTHEST, config.convergence_deadline / 4)
        self.level: float = LEVEL * config.settle_retry
        """The time that a batch gets for each level of the tree. Clocks may differ by as much."""

    @property
    def interval(self) -> float:
        """The time between two batches."""
        return self._config.gossip_interval / (SMALL if len(self._live) <= BRANCHES + 1 else 1)

    @property
    def spreading(self) -> float:
        """The time in which a batch reaches all nodes."""
        return min(self._config.settle_retry, self.interval)

    def updated(self, group: str, member: str, now: float) -> None:
        """Note that a member has updated its capabilities.

        Updates of one member alone do not lead to batches: it may wait for each before it makes the next.
        """
        if self._last != (group, member):
            self._last = group, member
            self._free.spend(1, now)
        self._paid_until = min(max(self._paid_until, now) + 1 / UPDATE_RATE, now + self._furthest)

    def is_on(self, now: float) -> bool:
        """Whether there are so many updates that they are made in batches."""
        return not self._free.has(MEMORY * FREE_RATE, now)

    def next(self, now: float) -> float:
        """When the next batch is made."""
        earliest, interval = max(now, self._paid_until), self.interval
        clock = self._order.seconds(earliest)
        return earliest + (floor(clock / interval + ROUNDING) + 1) * interval - clock

    def is_spreading(self, now: float) -> bool:
        """Whether a batch is on its way, if there is one at this time."""
        return (self._order.seconds(now) + self.level) % self.interval < self.level + self.spreading

    def root(self, now: float) -> int:
        """The digest that picks the root of the tree along which the current batch travels."""
        number = floor((self._order.seconds(now) + 2 * self.level) / self.interval)
        return int.from_bytes(blake2b(number.to_bytes(8, "big"), digest_size=8).digest(), "big")
