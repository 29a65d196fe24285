"""A coordinated probe schedule in which every node is probed once per period, at even intervals.

In round r, the node at index i probes index i + s(r), where s is a shared permutation of 1 … n-1. Given equal
live sets and clocks, each node has exactly one prober per round, and all pairs are covered in n-1 rounds. The
phase within a round depends only on the target, so a crashed node is probed after half a period on average
and one period at most.

If live sets or clocks differ, this degrades to SWIM's random probing. Nodes synchronise by adopting the
highest clock they receive. The clock affects only scheduling, never timeouts. No received clock can postpone
a probe, or raise the rate above `MAX_RATE` probes per period plus a burst of one.

After round r, the next round is r + 1 + awareness, or r + 1 once the probe succeeds. When the live set or the
clock changes, r advances to at least the clock's current round. A new target that is due later in an already
completed round is probed too.
"""

from functools import lru_cache
from hashlib import blake2b
from math import floor, gcd, inf
from typing import NamedTuple

from gossipgroups.protocol.ids import NodeId
from gossipgroups.protocol.registers import MAX_COUNTER
from gossipgroups.protocol.swim.live import LiveSet

CLOCK_STEPS = 256
"""Resolution of the probe clock that pings carry, in ticks per period."""

CLOCK_LIMIT = (MAX_COUNTER + 1) // 2
"""Received clocks at or above this value are ignored: they are implausible and would soon wrap."""

MAX_RATE = 2
"""Maximum probes per local period when peers' clocks run faster."""
BURST_PERIODS = 0.5
"""Burst allowance in periods, because probes in consecutive rounds may be close together."""


def skip(round_: int, nodes: int) -> int:
    """Compute s(r), the index offset of the probe target, in 1 … nodes-1."""
    cycle, step = divmod(round_, nodes - 1)
    first, stride = _permutation(cycle, nodes)
    return 1 + (first + stride * step) % (nodes - 1)


@lru_cache(maxsize=16)
def _permutation(cycle: int, nodes: int) -> tuple[int, int]:
    """Return the start and stride of s(r) for a cycle of nodes-1 rounds."""
    seed = blake2b(cycle.to_bytes(8, "big") + nodes.to_bytes(4, "big"), digest_size=8).digest()
    stride = int.from_bytes(seed[:4], "big") % (nodes - 1) or 1
    while gcd(stride, nodes - 1) != 1:
        stride += 1
    return int.from_bytes(seed[4:], "big"), stride


def phase(target: NodeId) -> float:
    """Return the fraction of a round at which a node is probed."""
    return int.from_bytes(target[:4], "big") / 2**32


class NextProbe(NamedTuple):
    """The target of a periodic probe, and its due time in seconds."""

    target: NodeId
    due: float


class ProbeOrder:
    """The probe clock of one node, in periods, and its next probe."""

    def __init__(self, me: NodeId, period: float) -> None:
        self._me = me
        self._period = period
        self._ahead = 0.0
        """How many periods the probe clock is ahead of the node's own clock."""
        self._round = 0
        self._begun = -1
        """The round of the last probe."""
        self._version = -1
        self._next: NextProbe | None = None
        self._latest = inf
        """Latest time for the next probe, so that adopting a peer's clock cannot postpone it."""
        self._even_at = -inf
        """When the next probe would be due at the maximum sustained rate."""

    def clock(self, now: float) -> int:
        """Return the probe clock as carried in pings."""
        return int((now / self._period + self._ahead) * CLOCK_STEPS) & MAX_COUNTER

    def seconds(self, now: float) -> float:
        """Return the probe clock in seconds."""
        return now + self._ahead * self._period

    def sync_clock(self, clock_untrusted: int, now: float) -> None:
        """Adopt a received clock if it is ahead of the local one."""
        if clock_untrusted >= CLOCK_LIMIT:
            return
        ahead = clock_untrusted / CLOCK_STEPS - now / self._period
        if ahead > self._ahead + 1 / CLOCK_STEPS:
            self._ahead = ahead
            self._version = -1
            if self._next is not None:
                self._latest = min(self._latest, self._next.due)

    def next(self, live: LiveSet, now: float) -> NextProbe | None:
        """Return the next probe, or `None` if there are no peers."""
        if self._version != live.version:
            self._version = live.version
            current, next_round = floor(now / self._period + self._ahead), self._round
            if next_round == current + 1 == self._begun + 1:
                # This round's probe was sent, but the new order may assign another target in the same round.
                self._round = current
                self._choose(live)
                if self._next is not None and self._next.due > now:
                    return self._next
            self._round = max(next_round, current)
            self._choose(live)
        return self._next

    def done(self, live: LiveSet, stretch: int, now: float) -> None:
        """Record that a probe started, and schedule the next one `stretch` rounds later."""
        self._even_at = max(self._even_at, now) + self._period / MAX_RATE
        self._latest = inf
        self._begun = self._round
        self._round += stretch
        self._choose(live)

    def resume(self, live: LiveSet, begun: float) -> None:
        """Schedule the next probe at most one round after the acked probe that started at `begun`."""
        next_round = max(floor(begun / self._period + self._ahead), self._begun) + 1
        if next_round < self._round:
            self._round = next_round
            self._choose(live)

    def _choose(self, live: LiveSet) -> None:
        index = live.index(self._me)
        if index is None or len(live) < 2:
            self._next = None
            return
        target = live.ids[(index + skip(self._round, len(live))) % len(live)]
        due = (self._round + phase(target) - self._ahead) * self._period
        self._next = NextProbe(
            target, max(min(due, self._latest), self._even_at - BURST_PERIODS * self._period)
        )
