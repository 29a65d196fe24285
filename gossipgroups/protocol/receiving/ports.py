"""Validates ICMP port unreachable reports.

ICMP is easy to forge, so a report must quote the header of a recently sent datagram, in which:

- the sender is this node;
- the sequence number has not been reported before;
- the receiver is `WILDCARD_ID` or a node that advertises the reported address.

Reports with a shorter quote are ignored, and valid ones are rate-limited. Rejection costs only a header
check.

"Recently" means among the last `WINDOW` sequence numbers. Some systems quote only the UDP header, so their
reports never count. A wildcard receiver counts only for seeds and dead nodes, never for live nodes.
"""

from gossipgroups.protocol.groups.replica import Replica
from gossipgroups.protocol.ids import WILDCARD_ID, Address, NodeId
from gossipgroups.protocol.stats import Stats
from gossipgroups.protocol.token_bucket import TokenBucket
from gossipgroups.protocol.wire.header import unpack_header
from gossipgroups.protocol.wire.outbox import Outbox
from gossipgroups.protocol.wire.seal import quoted_header
from gossipgroups.protocol.wire.window import WINDOW, Window

REPORT_RATE = 200.0
"""Rate (per second) and burst size for accepted reports, each of which triggers a scan of all nodes."""
UNQUOTED, TOO_MANY = "unquoted", "too many"
"""Reasons for ignoring a report."""


class ClosedPorts:
    """Filters one node's closed-port reports. Times are in seconds on the node's clock."""

    def __init__(self, me: NodeId, replica: Replica, outbox: Outbox, stats: Stats) -> None:
        self._me = me
        self._replica = replica
        self._outbox = outbox
        self._stats = stats
        self._reported = Window()
        """Sequence numbers that have already been reported."""
        self._seen_this_turn: set[tuple[Address, NodeId]] = set()
        """The addresses and receivers that were reported in this turn."""
        self._rate_limit = TokenBucket(REPORT_RATE, REPORT_RATE)

    def receiver(self, address: Address, quoted_untrusted: bytes, now: float) -> NodeId | None:
        """Return the quoted datagram's receiver, possibly `WILDCARD_ID`, or `None` to ignore the report.

        Reports for the same address and receiver are deduplicated within a turn.
        """
        header = quoted_header(quoted_untrusted)
        receiver = None if header is None else self._sent_to(address, *unpack_header(header))
        if receiver is None:
            self._stats.disbelieved[UNQUOTED] += 1
        elif (address, receiver) in self._seen_this_turn:
            return None
        elif not self._rate_limit.spend(1, now):
            self._stats.disbelieved[TOO_MANY] += 1
            return None
        else:
            self._seen_this_turn.add((address, receiver))
        return receiver

    def turn_ended(self) -> None:
        """Reset the per-turn deduplication."""
        self._seen_this_turn.clear()

    def _sent_to(self, address: Address, sender: NodeId, receiver: NodeId, number: int) -> NodeId | None:
        """Return `receiver` if this node plausibly sent the quoted datagram to `address`, else `None`."""
        if sender != self._me or not 0 <= self._outbox.number - number < WINDOW:
            return None
        if receiver != WILDCARD_ID:
            register = self._replica.nodes.get(receiver)
            if register is None or register.address != address:
                return None
        return receiver if self._reported.accept(number) else None
