"""The part of a claim that describes the ticks of a periodic job. Times are milliseconds since the epoch."""

from functools import lru_cache
from struct import Struct
from typing import NamedTuple

NOT_RUN, RAISED, RETURNED = range(3)
OUTCOMES = {RAISED: "raised", RETURNED: "returned"}
MAX_TIME = 2**47
"""In the year 6429, which leaves room for every calculation with dates."""
_LAYOUT = Struct("<IQBIQQQ")


class LastTick(NamedTuple):
    """The latest tick whose run has ended. The highest one counts."""

    era: int = 0
    """How often an owner has discarded a tick from the future, which must not come back."""
    tick: int = 0
    outcome: int = NOT_RUN


class Ticks(NamedTuple):
    """What one caller publishes."""

    last: LastTick
    schedule_id: int
    since: int
    """The earliest time from which it knows that callers have offered its schedule."""
    next_tick: int
    running_tick: int = 0

    def encode(self) -> bytes:
        """Return the value of the claim's field."""
        era, *rest = self.last
        return _LAYOUT.pack(min(era, 2**32 - 1), *rest, *self[1:])


@lru_cache(maxsize=1024)
def decode_ticks(packed_untrusted: bytes) -> Ticks | None:
    """Decode the field, unless it is empty or invalid. Trailing bytes of later releases are ignored."""
    if len(packed_untrusted) < _LAYOUT.size:
        return None
    era, tick, outcome, schedule_id, *times = _LAYOUT.unpack_from(packed_untrusted)
    return Ticks(LastTick(era, tick, outcome), schedule_id, *times) if max(tick, *times) < MAX_TIME else None
