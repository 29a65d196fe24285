"""Buffers acknowledgement bitmaps that arrive before the change that they acknowledge.

If the local view catches up in time, the bitmap is applied as if it had just arrived. Otherwise the node
would have to request its subtree's acknowledgements again.
"""

from __future__ import annotations

from gossipgroups.protocol.wire.messages import Scope

MOST = 16
"""Maximum number of buffered views. The oldest is evicted first."""

View = tuple[Scope, int, int]
"""A scope, and the digests of its view and of the live set."""


def joined(stamp: int, bits: int, other_stamp: int, other_bits: int) -> tuple[int, int]:
    """Merge two stamped bitmaps: the higher stamp wins, and equal stamps yield the union."""
    if stamp == other_stamp:
        return stamp, bits | other_bits
    return (stamp, bits) if stamp > other_stamp else (other_stamp, other_bits)


class EarlyBits:
    """Buffers bitmaps for views that differ from the local one, for up to `seconds`."""

    __slots__ = ("_kept", "_seconds")

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds
        self._kept: dict[View, tuple[float, int, int]] = {}
        """The expiry time, stamp and bitmap of each view, in order of expiry."""

    def __len__(self) -> int:
        return len(self._kept)

    def keep(self, view: View, stamp: int, bits: int, now: float) -> None:
        """Buffer a bitmap, merging it with any already buffered for the same view."""
        if kept := self.take(view, now):
            stamp, bits = joined(stamp, bits, *kept)
        while self._kept:
            oldest = next(iter(self._kept))
            if len(self._kept) < MOST and self._kept[oldest][0] > now:
                break
            del self._kept[oldest]
        self._kept[view] = (now + self._seconds, stamp, bits)

    def take(self, view: View, now: float) -> tuple[int, int] | None:
        """Remove and return a view's stamp and bitmap, or `None` if they are missing or expired."""
        kept = self._kept.pop(view, None)
        return None if kept is None or kept[0] <= now else kept[1:]
