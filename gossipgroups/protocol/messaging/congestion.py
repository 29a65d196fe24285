"""Congestion control for requests and replies, so that they do not delay the acks of failure detection.

The asker controls both directions, because only it knows how many nodes are about to reply. It has two
windows of bytes for each recipient: one for requests, and one for the large replies that it fetches. Either
direction of a link may be thin, so each window grows only with the bytes that it has carried.

A window follows TCP's slow start and AIMD (RFC 5681), with two differences:

- **Delay counts as congestion,** as in LEDBAT (RFC 6817), because a queue that overflows has already delayed
  the probes behind it. The queueing delay is the RTT beyond the lowest one seen. Only a pause resets
  that minimum, because a standing queue would otherwise become part of it, again and again.
- **All recipients share the initial window and the smallest,** because one call can ask all nodes at once.
"""

from math import inf

from gossipgroups.protocol.wire.outbox import ROOM

INITIAL_WINDOW = 4 * ROOM
"""As in RFC 3390. A link of 1 Mbit/s carries this in under half of the shortest ack timeout on a LAN."""
SMALLEST_WINDOW = 2 * ROOM
"""Delay or loss that persists at this size is due to jitter, a longer route or other traffic."""
MAX_DELAY_SHARE = 0.5
"""The queueing delay that is tolerated, as a share of the shortest ack timeout, or of a longer RTT."""
MAX_ROUND_TRIP = 1.5
"""In ack timeouts: half of the time that a probe has. Even the lowest RTT may include a queue."""


class Window:
    """The bytes that may be in flight in one direction."""

    __slots__ = ("_peak", "_shrunk_at", "in_flight", "size")

    def __init__(self, size: float) -> None:
        self.size = size
        self.in_flight = 0
        self._peak = 0
        self._shrunk_at = -inf

    def has_room(self, cost: int) -> bool:
        """Return whether that many further bytes fit."""
        return self.in_flight + cost <= self.size

    def take(self, cost: int) -> None:
        """Count bytes as in flight."""
        self.in_flight += cost
        self._peak = max(self._peak, self.in_flight)

    def release(self, cost: int) -> None:
        """Stop counting bytes that have arrived or are lost."""
        self.in_flight -= cost

    def grow(self, cost: int) -> None:
        """Double in each round trip until the first congestion, and then add one datagram in each."""
        if self.size < 2 * self._peak:  # a window that is not used has not been tested
            is_slow_start = self._shrunk_at == -inf
            self.size += cost if is_slow_start else cost * ROOM / max(self.size, ROOM)

    def shrink(self, sent_at: float, smallest: float, now: float) -> None:
        """Halve, at most once per round trip, because bytes from `sent_at` were delayed or lost."""
        if sent_at >= self._shrunk_at:
            self.size, self._shrunk_at = max(self.size / 2, smallest), now


class Path:
    """What is known about the network between this node and one recipient. Times are in seconds."""

    __slots__ = (
        "_highest_round_trip",
        "_lowest_round_trip",
        "_shortest_timeout",
        "_used_at",
        "replies",
        "requests",
    )

    def __init__(self, shortest_timeout: float) -> None:
        self.requests = Window(0)
        self.replies = Window(0)
        self._shortest_timeout = shortest_timeout
        self._lowest_round_trip = inf
        self._highest_round_trip = inf
        """The most that is tolerated. It stays fixed, because a queue raises the ack timeout too."""
        self._used_at = -inf

    def idle_time(self, now: float) -> float:
        """Return how long nothing has been sent or has arrived."""
        return now - self._used_at

    def restart(self, ack_timeout: float, recipients: int) -> None:
        """Begin a slow start, as one of this many paths in use. Nothing may be in flight."""
        self.requests = Window(INITIAL_WINDOW / recipients)
        self.replies = Window(INITIAL_WINDOW / recipients)
        self._highest_round_trip = MAX_ROUND_TRIP * ack_timeout

    def forget_round_trips(self) -> None:
        """Measure the lowest RTT afresh, because the route may have changed."""
        self._lowest_round_trip = inf

    def on_used(self, now: float) -> None:
        """Record that something was sent or has arrived."""
        self._used_at = now

    def on_round_trip(self, seconds: float) -> None:
        """Record the RTT of a first transmission. The answer to a repeat may belong to an earlier one."""
        self._lowest_round_trip = min(self._lowest_round_trip, seconds)

    def on_congestion(self, sent_at: float, recipients: int, now: float) -> None:
        """Shrink both windows, because an exchange from `sent_at` was delayed or lost in either direction."""
        self._used_at = now
        self.requests.shrink(sent_at, SMALLEST_WINDOW / recipients, now)
        self.replies.shrink(sent_at, SMALLEST_WINDOW / recipients, now)

    def is_delayed(self, seconds: float) -> bool:
        """Return whether an exchange that took this long must have waited in a queue."""
        lowest = self._lowest_round_trip
        tolerated = lowest + MAX_DELAY_SHARE * max(self._shortest_timeout, lowest)
        return seconds > min(tolerated, self._highest_round_trip)
