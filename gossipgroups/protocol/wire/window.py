"""A sliding anti-replay window, as in IPsec (RFC 4303, section 3.4.3).

A sequence number is rejected if it was already seen or is at least `WINDOW` below the highest. The state is
one number and `WINDOW` bits per sender, and no clock is needed.
"""

WINDOW = 1024
"""Reordering tolerance, counted in the sender's datagrams to all receivers."""
_MASK = (1 << WINDOW) - 1


class Window:
    """The sequence numbers seen from one sender."""

    __slots__ = ("_highest", "_seen")

    def __init__(self) -> None:
        self._highest = 0
        self._seen = 1

    @property
    def highest(self) -> int:
        """The highest sequence number seen, or 0."""
        return self._highest

    def begin_at(self, number: int) -> None:
        """Mark all lower sequence numbers as seen."""
        self._highest, self._seen = number - 1, _MASK

    def has_seen(self, number: int) -> bool:
        """Return whether a sequence number was seen or is older than the window."""
        behind = self._highest - number
        return behind >= 0 and (behind >= WINDOW or bool(self._seen >> behind & 1))

    def accept(self, number: int) -> bool:
        """Mark a sequence number as seen. Return whether it was new."""
        ahead = number - self._highest
        if ahead > 0:
            self._seen = (self._seen << ahead | 1) & _MASK if ahead < WINDOW else 1
            self._highest = number
            return True
        if self.has_seen(number):
            return False
        self._seen |= 1 << -ahead
        return True
