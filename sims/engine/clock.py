"""Per-process clocks with offset, drift and jumps.

A process sleeps until its own clock reaches its deadline. `when` converts that deadline to simulation time,
rounding up so that the process never wakes early.
"""

from math import inf, nextafter


class Clock:
    """A clock that reads `offset + rate · (time − since)` seconds at a given simulation time."""

    __slots__ = ("_offset", "_since", "rate")

    def __init__(self, offset: float = 0.0, rate: float = 1.0, since: float = 0.0) -> None:
        self._offset = offset
        self._since = since
        self.rate = rate

    def read(self, time: float) -> float:
        """Return the clock's reading at this simulation time."""
        return self._offset + self.rate * (time - self._since)

    def when(self, reading: float) -> float:
        """Return the simulation time at which the clock reaches `reading`, assuming no jumps."""
        at = self._since + (reading - self._offset) / self.rate
        # Rounding down would wake the process before its deadline and make it spin.
        while self.read(at) < reading:
            at = nextafter(at, inf)
        return at

    def jump(self, seconds: float) -> None:
        """Step the clock by `seconds`, which may be negative."""
        self._offset += seconds

    def run(self, rate: float, time: float) -> None:
        """Change the clock's rate at the current simulation `time`. A rate of 2 is twice as fast."""
        self._offset, self._since, self.rate = self.read(time), time, rate
