"""One end of an established TCP connection, as its kernel runs it.

It continues while the process is busy, and after it has exited. Acknowledgements are cumulative, and a
receiver drops what follows a gap. The simulation knows which segments are lost, so the retransmission timer
runs only after a loss, and needs no estimate of the round-trip time.
"""

import errno
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

import trio

from gossipgroups.testing.connections import INITIAL_RTO, Action
from gossipgroups.testing.streams.options import (
    KEEPALIVE,
    KEEPALIVE_COUNT,
    KEEPALIVE_IDLE,
    KEEPALIVE_INTERVAL,
    RECEIVE_BUFFER_SIZE,
    Options,
)
from gossipgroups.testing.streams.path import Path, Timer
from gossipgroups.testing.streams.send_buffer import SendBuffer

LONGEST_RTO = 120.0
RETRY_TIME, ORPHAN_RETRY_TIME = 924.4, 102.0
"""Seconds from the first retransmission until Linux gives up, for an open socket and for a closed one. They
follow from the defaults of `tcp_retries2` and `tcp_orphan_retries`."""
PACKET_TIME = 0.000012
"""Seconds between the parts of a write: one packet at 1 Gbit/s. It lets a reader see each part by itself."""


class Segment(NamedTuple):
    """What one end sends to the other. Positions count bytes from the start of a stream."""

    position: int
    data: bytes
    is_last: bool
    acknowledged: int
    consumed: int
    """How far the sender's program has read, which stands for the advertised window."""
    wants_reply: bool


class Owner(NamedTuple):
    """How a connection reaches its socket and its machine."""

    on_change: Action
    """Called when it may have become readable or writable."""
    on_failure: Callable[[int], None]
    """Called with an error number."""
    is_forgotten: Callable[[], bool]
    """Whether the machine has gone down since the connection was made."""


class Connection:
    """Set `peer` before use."""

    def __init__(self, path: Path, options: Options, peer_options: Options, owner: Owner) -> None:
        self.peer: Connection
        self.outgoing = SendBuffer(options, peer_options, is_loopback=path.is_loopback)
        self.received = bytearray()
        self.has_ended = False
        """Whether a read that finds no data returns the end of the stream."""
        self.unanswered_since: float | None = None
        """The time of the latest write, unless data has arrived since."""
        self._path, self._options, self._owner = path, options, owner
        self._is_orphan = self._has_failed = False
        self._expected = 0
        """The next position in the peer's stream."""
        self._consumed = self._advertised = 0
        """How far the program has read, and how much of that the peer has been told."""
        self._retransmission = Timer(path, self._retransmit)
        self._rto = INITIAL_RTO
        self._stalled_since: float | None = None
        """The time of the first retransmission or window probe that has not led to progress."""
        self._keepalive = Timer(path, self._check_liveness)
        self._heard_at = trio.current_time()
        self._probes = 0
        self.restart_keepalive()

    @property
    def _is_dead(self) -> bool:
        return self._has_failed or self._owner.is_forgotten()

    # For the socket.

    def write(self, data: bytes) -> None:
        """Send bytes for which the buffer has room."""
        self.outgoing.write(data)
        if data:
            self.unanswered_since = trio.current_time()
            self._flush()

    def consume(self, size: int) -> None:
        """Drop bytes that the program has read, and tell the peer if its window has grown by much."""
        del self.received[:size]
        self._consumed += size
        if self._consumed - self._advertised >= self._options[RECEIVE_BUFFER_SIZE] // 2:
            self._send_empty()

    def shut_down(self) -> None:
        """End the outgoing stream."""
        self.outgoing.is_shut = True
        self._flush()

    def close(self) -> None:
        """Continue without the program, or reset the connection if data would go unread."""
        self._is_orphan = True
        self._keepalive.cancel()
        if self._is_dead:
            return
        if self.received or self._options.resets_on_close:
            self.reset()
        else:
            self.shut_down()

    def reset(self) -> None:
        """Abort the connection. As on Linux, a lost reset is repeated only if the peer sends something."""
        self._send_reset()
        self._fail(errno.ECONNABORTED)

    def restart_keepalive(self) -> None:
        """Apply the current options for keepalives."""
        if self._options[KEEPALIVE]:
            self._keepalive.set(self._heard_at + self._options[KEEPALIVE_IDLE])
        else:
            self._keepalive.cancel()

    # Sending.

    def _flush(self) -> bool:
        """Send new data, unless a retransmission is unanswered. Return whether anything was sent."""
        is_recovering = self._stalled_since is not None and self.outgoing.has_unacknowledged
        if is_recovering or self._is_dead:
            return False
        was_idle = not self.outgoing.has_unacknowledged
        segments = self.outgoing.take_segments(self._path.rng)
        if segments and was_idle:  # which ends the probes of a closed window
            self._reset_backoff()
        for number, (start, end) in enumerate(segments):
            self._send(start, end, wants_reply=True, gap=PACKET_TIME if number else 0.0)
        if not self.outgoing.has_unacknowledged:
            self._retry_later()  # whatever is left waits for a closed window
        return bool(segments)

    def _send(self, start: int, end: int, *, wants_reply: bool, gap: float = 0.0) -> None:
        if self._is_dead:
            return
        self._advertised = self._consumed
        data, is_last = self.outgoing.segment(start, end)
        segment = Segment(start, data, is_last, self._expected, self._consumed, wants_reply)
        self._path.send(
            partial(self.peer._on_segment, segment), self._on_loss, gap=gap, may_be_overtaken=not wants_reply
        )

    def _send_empty(self, *, wants_reply: bool = False) -> None:
        self._send(self.outgoing.sent, self.outgoing.sent, wants_reply=wants_reply)

    def _send_reset(self) -> None:
        self._path.send(partial(self.peer._fail, errno.ECONNRESET), self._on_loss)

    # Receiving.

    def _on_segment(self, segment: Segment) -> None:
        is_unwanted = self._is_orphan and bool(segment.data) and self._is_news(segment)
        if is_unwanted:
            self._fail(errno.ECONNABORTED)
        if self._is_dead:
            self._send_reset()
            return
        self._heard_at = trio.current_time()
        if self._probes:
            self._probes = 0
            self.restart_keepalive()
        self._on_acknowledgement(segment)
        self._accept(segment)
        if not self._flush() and segment.wants_reply:
            self._send_empty()
        self._owner.on_change()

    def _is_news(self, segment: Segment) -> bool:
        return segment.position + len(segment.data) > self._expected

    def _accept(self, segment: Segment) -> None:
        if segment.position > self._expected:
            self.peer._retry_later()
            return
        if self._is_news(segment):
            self.received += segment.data[self._expected - segment.position :]
            self._expected = segment.position + len(segment.data)
            self.unanswered_since = None
        if segment.is_last:
            self._expected = segment.position + len(segment.data) + 1
            self.has_ended = True

    def _on_acknowledgement(self, segment: Segment) -> None:
        has_progressed = segment.acknowledged > self.outgoing.acknowledged
        self.outgoing.on_acknowledgement(segment.acknowledged, segment.consumed)
        if has_progressed:
            was_retrying = self._retransmission.is_set
            self._reset_backoff()
            if was_retrying:  # a later segment may be lost too
                self._retry_later()
        elif not self.outgoing.has_unacknowledged and not self._options.user_timeout:
            # A peer that answers window probes may refuse data for any length of time.
            self._stalled_since = None

    def _fail(self, code: int) -> None:
        if not self._is_dead:
            self._has_failed = True
            self._owner.on_failure(code)

    # Retransmissions and window probes.

    def _on_loss(self) -> None:
        """The lost segment may have carried data of this end, or an acknowledgement for the other."""
        self._retry_later()
        self.peer._retry_later()

    def _reset_backoff(self) -> None:
        self._retransmission.cancel()
        self._rto, self._stalled_since = INITIAL_RTO, None

    def _give_up_at(self) -> float:
        if self._stalled_since is None:
            return float("inf")
        default = ORPHAN_RETRY_TIME if self._is_orphan else RETRY_TIME
        return self._stalled_since + (self._options.user_timeout or default)

    def _retry_later(self) -> None:
        if self.outgoing.is_empty or self._retransmission.is_set or not trio.lowlevel.in_trio_run():
            return
        self._retransmission.set(min(trio.current_time() + self._rto, self._give_up_at()))

    def _retransmit(self) -> None:
        """Send everything unacknowledged as one segment. If there is nothing, that is a window probe."""
        now = trio.current_time()
        if now >= self._give_up_at():
            self._fail(errno.ETIMEDOUT)
            return
        if self._stalled_since is None:
            self._stalled_since = now
        self._rto = min(2 * self._rto, LONGEST_RTO)
        self._send(self.outgoing.acknowledged, self.outgoing.sent, wants_reply=True)

    # Keepalives.

    def _check_liveness(self) -> None:
        now, options = trio.current_time(), self._options
        if self._is_dead:
            return
        if not self.outgoing.is_empty:  # the retransmissions decide
            self._keepalive.set(now + options[KEEPALIVE_IDLE])
        elif now < self._heard_at + options[KEEPALIVE_IDLE]:
            self.restart_keepalive()
        elif self._has_probed_enough(now):
            self._send_reset()
            self._fail(errno.ETIMEDOUT)
        else:
            self._probes += 1
            self._keepalive.set(now + options[KEEPALIVE_INTERVAL])
            self._send_empty(wants_reply=True)

    def _has_probed_enough(self, now: float) -> bool:
        if limit := self._options.user_timeout:
            return self._probes > 0 and round(now - self._heard_at, 6) >= limit
        return self._probes >= self._options[KEEPALIVE_COUNT]
