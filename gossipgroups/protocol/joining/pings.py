"""Remembers the pings to seeds, dead nodes and new peers, so that their answers can be recognised."""

from collections.abc import Iterable
from typing import NamedTuple

from gossipgroups.protocol.ids import Address, Peer
from gossipgroups.protocol.joining.pacing import MAX_SEED_PINGS
from gossipgroups.protocol.swim.probe import Numbers

MAX_PENDING_PINGS = 2 * MAX_SEED_PINGS
"""Maximum number of outstanding pings. The oldest is evicted first."""
MAX_PING_AGE = 120.0
"""Seconds after which an unanswered ping is forgotten."""


class SentPing(NamedTuple):
    """An outstanding ping. During the join, one that names its receiver also requests the state."""

    peer: Peer
    sent_at: float


class OutstandingPings:
    """The unanswered pings that `Contacts` has sent. The failure detector keeps its own."""

    def __init__(self, numbers: Numbers) -> None:
        self._numbers = numbers
        self._pending: dict[int, SentPing] = {}
        """By number, oldest first."""

    @property
    def unanswered(self) -> Iterable[SentPing]:
        """All outstanding pings."""
        return self._pending.values()

    def add(self, peer: Peer, now: float) -> int:
        """Record a ping that is being sent, and return its number."""
        number = self._numbers.draw()
        while self._pending:
            oldest, ping = next(iter(self._pending.items()))
            if len(self._pending) < MAX_PENDING_PINGS and now - ping.sent_at < MAX_PING_AGE:
                break
            del self._pending[oldest]
        self._pending[number] = SentPing(peer, now)
        return number

    def pop(self, number: int) -> SentPing | None:
        """Remove and return ping `number`, so that it is answered only once."""
        return self._pending.pop(number, None)

    def clear(self) -> None:
        """Ignore the answers to all outstanding pings."""
        self._pending = {}

    def awaits(self, number: int) -> bool:
        """Return whether ping `number` is outstanding."""
        return number in self._pending

    def destination(self, number: int) -> Address | None:
        """Return the destination of ping `number`, or `None` if it is not outstanding."""
        return self._pending[number].peer.address if number in self._pending else None
