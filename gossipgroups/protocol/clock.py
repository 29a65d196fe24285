"""A monotonic node clock that excludes the time during which the process was stalled.

A paused process resumes with expired timers while the corresponding acks are still unread. Excluding the
stall lets the node read those acks before it suspects any peer. Likewise, a CPU-starved process slows down
instead of raising false suspicions.

*Node time* is the reading of this clock. *Caller time* is the time that the caller passes in.
"""

from math import ceil, inf, nan, nextafter
from typing import NamedTuple

COALESCING_THRESHOLD = 2.5
"""Only wake-ups beyond this multiple of the slack are coalesced. Nearer ones serve work in progress."""

NO_REQUEST = (nan, 0.0)
"""Sentinel that invalidates the cached wake-up, because NaN compares unequal to every time."""


class Pause(NamedTuple):
    """What a node has noticed of its own pauses since its jobs last took this record."""

    stalled_seconds: float = 0.0
    is_absence: bool = False
    """Whether a stall or a suspension was long enough for all peers to have been replaced."""
    was_declared_dead: bool = False
    """Whether it has learnt of its own death. That news can follow some turns after the stall."""


NO_PAUSE = Pause()


class StallClock:
    """Derives node time (`now`) from caller time and the requested wake-ups. Times are in seconds."""

    def __init__(self, now: float, tolerance: float) -> None:
        self.now: float = now
        self.read_at: float = now
        """Caller time at the last `read`. Reading again with the same time has no effect."""
        self._tolerance = tolerance
        self._stalled = 0.0
        """Total duration of all stalls."""
        self._awaited = inf
        """Caller time after which a wake-up is late."""
        self._last_request = (inf, 0.0)
        """The arguments of the last `await_until`."""

    def read(self, now: float) -> float:
        """Advance to caller time `now`, and return the duration of the stall that just ended, or 0."""
        self.read_at = now
        late = now - self._awaited
        if late > 0.0:
            # Time until the next `await_until` also counts as late, because a stall can follow this call. The
            # wake-up must be recomputed, because rounding may have left node time just short of it.
            self._awaited, self._last_request = now, NO_REQUEST
        if late <= self._tolerance:
            late = 0.0
        self._stalled += late
        self.now = max(self.now, now - self._stalled)
        return late

    def to_caller_time(self, time: float) -> float:
        """Return the caller time that is as far from `read_at` as node time `time` is from `now`."""
        return time + self._stalled

    def await_until(self, due: float, slack: float = 0.0) -> float:
        """Convert node time `due`, which may be infinite, to the caller time at which to wake up.

        A distant wake-up is rounded up to a multiple of `slack` seconds, so that nodes that share a clock
        wake together. This delay does not count as a stall.
        """
        if (due, slack) == self._last_request:
            return self._awaited  # keep the coalesced wake-up, even if it is now near
        at = max(due, self.now) + self._stalled
        # Rounding down to just before `due` would make the caller spin.
        while at - self._stalled < due < inf:
            at = nextafter(at, inf)
        if slack and COALESCING_THRESHOLD * slack < at - self.read_at < inf:
            at = max(at, ceil(at / slack) * slack)
        self._awaited, self._last_request = at, (due, slack)
        return at
