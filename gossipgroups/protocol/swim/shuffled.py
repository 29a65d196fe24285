"""SWIM's shuffled round-robin probe order (section 4.3), as a baseline for `ProbeOrder`.

Each pass visits every peer once in a new random order. A node starts one probe per period, at a random phase.
"""

from math import inf

from gossipgroups.protocol.ids import NodeId, Random
from gossipgroups.protocol.swim.live import LiveSet
from gossipgroups.protocol.swim.order import NextProbe


class ShuffledOrder:
    """One node's round-robin probe schedule."""

    def __init__(self, me: NodeId, period: float, random: Random) -> None:
        self._me = me
        self._period = period
        self._random = random
        self._pass: list[NodeId] = []
        self._due = inf
        """When the next probe is due. The first call of `next` draws the phase."""

    def clock(self, now: float) -> int:
        """Return 0, because this order needs no shared clock."""
        return 0

    def seconds(self, now: float) -> float:
        """Return the node's own clock."""
        return now

    def sync_clock(self, clock_untrusted: int, now: float) -> None:
        """Ignore a received clock."""

    def next(self, live: LiveSet, now: float) -> NextProbe | None:
        """Return the next probe, or `None` if there are no peers."""
        if self._due == inf:
            self._due = now + self._period * self._random.random()
        while self._pass and self._pass[-1] not in live:
            self._pass.pop()
        if not self._pass:
            self._pass = [node_id for node_id in live.ids if node_id != self._me]
            self._random.shuffle(self._pass)
        return NextProbe(self._pass[-1], self._due) if self._pass else None

    def done(self, live: LiveSet, stretch: int, now: float) -> None:
        """Record that a probe started, and schedule the next one `stretch` periods later."""
        self._pass.pop()
        self._due = max(self._due + stretch * self._period, now)

    def resume(self, live: LiveSet, begun: float) -> None:
        """Schedule the next probe at most one period after the acked probe that started at `begun`."""
        self._due = min(self._due, begun + self._period)
