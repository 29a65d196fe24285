"""Estimates the load that other clients put on a member, from its capability "load". Sans-I/O.

A report is old when it is read, and short calls have ended by then. Clients that believed each report would
overload whichever members last looked idle, so they follow only differences that last, or are large.
"""

from dataclasses import dataclass
from math import exp, inf

TIME_CONSTANT = 10.0
"""Seconds over which reports are averaged."""
MAX_LAG = 5.0
"""The estimate stays within this many calls of the latest report, so a large change counts at once."""


@dataclass(slots=True)
class Load:
    """An exponential moving average of one member's reports, without this client's own calls."""

    published: float = 0.0
    latest: float = 0.0
    """The part of `published` that was not this client's."""
    average: float = 0.0
    averaged_at: float = -inf

    def report(self, value: object, own_calls: int) -> None:
        """Note the member's capability. Anything but a positive, finite number means no load."""
        published = value if isinstance(value, int | float) and 0 < value < inf else 0.0
        if published != self.published:
            self.published = published
            self.latest = max(0.0, published - own_calls)

    def estimate(self, now: float) -> float:
        """Return the number of other clients' calls. The first estimate is the latest report."""
        lag = self.average - self.latest
        if lag:
            lag *= exp(-max(0.0, now - self.averaged_at) / TIME_CONSTANT)
            self.average = self.latest + max(-MAX_LAG, min(lag, MAX_LAG))
        self.averaged_at = now
        return self.average
