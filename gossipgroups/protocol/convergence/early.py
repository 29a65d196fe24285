"""Keeps bits that arrive before the view that they are about.

A node may receive the bits of others before the change itself. It keeps them for a moment. If the view then
becomes its own, they count as if their datagram had arrived only now. Without this, the node would lack the
bits of the nodes below it in the tree, and would have to ask for them.
"""

from __future__ import annotations

from gossipgroups.protocol.wire.messages import Scope

MOST = 16
"""Views whose bits are kept. If there are more, the oldest is dropped."""

View = tuple[Scope, int, int]
"""A scope, and the digests of its view and of the live set."""


def joined(stamp: int, bits: int, other_stamp: int, other_bits: int) -> tuple[int, int]:
    """Combine what two nodes know of a view: the bits of the higher stamp, or both if they are equal."""
    if stamp == other_stamp:
        return stamp, bits | other_bits
    return (stamp, bits) if stamp > other_stamp else (other_stamp, other_bits)


class EarlyBits:
    """Bits of views that are not this node's own. They are kept for `seconds`."""

    __slots__ = ("_kept", "_seconds")

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds
        self._kept: dict[View, tuple[float, int, int]] = {}
        """For each view until when its bits are kept, their stamp, and the bits. The first to expire comes
        first."""

    def __len__(self) -> int:
        return len(self._kept)

    def keep(self, view: View, stamp: int, bits: int, now: float) -> None:
        """Keep these bits for a while, together with those that are kept of the same view."""
        if kept := self.take(view, now):
            stamp, bits = joined(stamp, bits, *kept)
        while self._kept:
            oldest = next(iter(self._kept))
            if len(self._kept) < MOST and self._kept[oldest][0] > now:
                break
            del self._kept[oldest]
        self._kept[view] = (now + self._seconds, stamp, bits)

    def take(self, view: View, now: float) -> tuple[int, int] | None:
        """Remove and return the stamp and bits that are kept of a view; `None` if there are none."""
        kept = self._kept.pop(view, None)
        return None if kept is None or kept[0] <= now else kept[1:]
