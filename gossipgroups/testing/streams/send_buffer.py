"""The bytes that a program has written and its peer has not acknowledged, and their split into segments."""

from random import Random

from gossipgroups.testing.streams.options import (
    RECEIVE_BUFFER,
    RECEIVE_BUFFER_SIZE,
    SEGMENT_SIZE,
    SEND_BUFFER_SIZE,
    UNSENT_LIMIT,
    Options,
)

LARGEST_SEND_BUFFER = RECEIVE_BUFFER
MOST_PARTS = 3
"""The number of segments into which one write is split. One for each packet would cost too much CPU time."""


class SendBuffer:
    """Positions count bytes from the start of the stream. As in TCP, its end takes one position too."""

    def __init__(self, options: Options, peer_options: Options, *, is_loopback: bool) -> None:
        self.acknowledged = self.sent = 0
        self.is_shut = False
        """Whether the end of the stream follows the data."""
        self._is_full = False
        """As on Linux, it stays full until a third of it is free, so that a writer is not woken for less."""
        self._options, self._peer_options = options, peer_options
        self._is_loopback = is_loopback
        self._consumed = 0
        """The position up to which the peer is known to have read. Its window starts there."""
        self._written = 0
        self._data = bytearray()
        """From position `acknowledged` onwards."""
        self._tuned_size = LARGEST_SEND_BUFFER if is_loopback else options[SEND_BUFFER_SIZE]

    @property
    def is_empty(self) -> bool:
        """Whether the peer has acknowledged everything."""
        return self.acknowledged == self._end

    @property
    def has_unacknowledged(self) -> bool:
        """Whether anything that was sent awaits its acknowledgement."""
        return self.acknowledged < self.sent

    @property
    def _end(self) -> int:
        return self._written + 1 if self.is_shut else self._written

    @property
    def _size(self) -> int:
        is_fixed = self._options.is_set(SEND_BUFFER_SIZE)
        return self._options[SEND_BUFFER_SIZE] if is_fixed else self._tuned_size

    @property
    def room(self) -> int:
        """The number of bytes that a write may have."""
        return max(0, self._size - len(self._data))

    @property
    def is_writable(self) -> bool:
        """Whether a write would not block."""
        limit = self._options[UNSENT_LIMIT]
        has_too_much_unsent = 0 < limit <= self._written - self.sent
        return self.room > 0 and not (self._is_full or has_too_much_unsent)

    def write(self, data: bytes) -> None:
        """Append bytes for which there is room."""
        self._data += data
        self._written += len(data)
        self._is_full = not self.room

    def on_acknowledgement(self, position: int, consumed: int) -> None:
        """Drop what the peer has received. A well-used buffer grows by as much as the peer has read."""
        if position < self.acknowledged or consumed < self._consumed:
            return  # a later segment has overtaken this one
        if len(self._data) > self._tuned_size // 2:
            growth = consumed - self._consumed
            self._tuned_size = min(self._tuned_size + growth, LARGEST_SEND_BUFFER)
        self._consumed = consumed
        del self._data[: position - self.acknowledged]
        self.acknowledged = position
        if len(self._data) <= self._size * 2 // 3:
            self._is_full = False

    def take_segments(self, rng: Random) -> list[tuple[int, int]]:
        """Mark as sent what the peer has room for, and return the start and end of each segment."""
        start, window_end = self.sent, self._consumed + self._peer_options[RECEIVE_BUFFER_SIZE]
        end = self._end if self._written <= window_end else window_end
        if end <= start:
            return []
        self.sent = end
        # The parts of a write reach a reader on the same host before it can wake up.
        packet_bytes = self._options[SEGMENT_SIZE]
        boundaries = () if self._is_loopback else range(start, min(end, self._written), packet_bytes)[1:]
        cuts = sorted({rng.choice(boundaries) for _ in range(MOST_PARTS - 1)}) if boundaries else []
        return list(zip([start, *cuts], [*cuts, end], strict=True))

    def segment(self, start: int, end: int) -> tuple[bytes, bool]:
        """Return the data between two positions, and whether the stream ends there."""
        data = bytes(self._data[start - self.acknowledged : end - self.acknowledged])
        return data, start <= self._written < end
