"""Buffers acknowledgement bitmaps that arrive before the change that they acknowledge.

If the local view catches up in time, the bitmap is applied as if it had just arrived. Otherwise the node
would have to request its subtree's acknowledgements again.
"""

from typing import NamedTuple

from gossipgroups.protocol.wire.messages import Scope

MAX_BUFFERED_VIEWS = 16
"""Maximum number of buffered views. The oldest is evicted first."""

View = tuple[Scope, int, int]
"""A scope, and the digests of its view and of the live set."""


def merge_acks(stamp: int, bits: int, other_stamp: int, other_bits: int) -> tuple[int, int]:
    """Merge two stamped bitmaps: the higher stamp wins, and equal stamps yield the union."""
    if stamp == other_stamp:
        return stamp, bits | other_bits
    return (stamp, bits) if stamp > other_stamp else (other_stamp, other_bits)


class _Buffered(NamedTuple):
    stamp: int
    bits: int
    expires_at: float


class EarlyAcks:
    """Buffers bitmaps for views that differ from the local one, for up to `seconds`."""

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds
        self._buffered: dict[View, _Buffered] = {}
        """The bitmap of each view, in order of expiry."""

    def __len__(self) -> int:
        return len(self._buffered)

    def keep(self, view: View, stamp: int, bits: int, now: float) -> None:
        """Buffer a bitmap, merging it with any already buffered for the same view."""
        if buffered := self.take(view, now):
            stamp, bits = merge_acks(stamp, bits, *buffered)
        while self._buffered:
            oldest = next(iter(self._buffered))
            if len(self._buffered) < MAX_BUFFERED_VIEWS and self._buffered[oldest].expires_at > now:
                break
            del self._buffered[oldest]
        self._buffered[view] = _Buffered(stamp, bits, now + self._seconds)

    def take(self, view: View, now: float) -> tuple[int, int] | None:
        """Remove and return a view's stamp and bitmap, or `None` if they are missing or expired."""
        buffered = self._buffered.pop(view, None)
        if buffered is None or buffered.expires_at <= now:
            return None
        return buffered.stamp, buffered.bits
