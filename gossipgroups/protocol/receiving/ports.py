"""Closed ports: which reports of the kernel are believed, that nobody listens at an address.

Behind such a report is an ICMP message, which anybody can forge. So it must quote a datagram that this node
has sent lately. In the quoted header

- the sender is this node;
- the number was not reported before;
- the receiver is a node whose registered address is the reported one, or `ANYBODY`.

A report that quotes less counts for nothing. At most `REPORTS_A_SECOND` are believed. To reject one costs a
look at its header.
"""

from __future__ import annotations

from gossipgroups.protocol.groups.replica import Replica
from gossipgroups.protocol.ids import ANYBODY, Address, NodeId
from gossipgroups.protocol.stats import Stats
from gossipgroups.protocol.token_bucket import Budget
from gossipgroups.protocol.wire.header import unpack_header
from gossipgroups.protocol.wire.outbox import Outbox
from gossipgroups.protocol.wire.seal import quoted_header
from gossipgroups.protocol.wire.window import WINDOW, Window

REPORTS_A_SECOND = 200.0
"""Reports that are believed in a second, and at once. For each, all nodes are looked through."""
UNQUOTED, TOO_MANY = "unquoted", "too many"
"""Why a report is not believed."""


class ClosedPorts:
    """Checks the reports that one node gets. Times are in seconds on the node's clock."""

    __slots__ = ("_budget", "_me", "_outbox", "_replica", "_reported", "_stats", "_told")

    def __init__(self, me: NodeId, replica: Replica, outbox: Outbox, stats: Stats) -> None:
        self._me = me
        self._replica = replica
        self._outbox = outbox
        self._stats = stats
        self._reported = Window()
        """The numbers of datagrams that were reported."""
        self._told: set[tuple[Address, NodeId]] = set()
        """The addresses and receivers that were reported in this turn."""
        self._budget = Budget(REPORTS_A_SECOND, REPORTS_A_SECOND)

    def receiver(self, address: Address, quoted_untrusted: bytes, now: float) -> NodeId | None:
        """The receiver of the refused datagram, maybe `ANYBODY`; `None` if the report does not count.

        Of several reports about one address and receiver, only the first in a turn counts.
        """
        header = quoted_header(quoted_untrusted)
        receiver = None if header is None else self._sent_to(address, *unpack_header(header))
        if receiver is None:
            self._stats.disbelieved[UNQUOTED] += 1
        elif (address, receiver) in self._told:
            return None
        elif not self._budget.spend(1, now):
            self._stats.disbelieved[TOO_MANY] += 1
            return None
        else:
            self._told.add((address, receiver))
        return receiver

    def turn_ended(self) -> None:
        """Let reports about the same addresses count again."""
        self._told.clear()

    def _sent_to(self, address: Address, sender: NodeId, receiver: NodeId, number: int) -> NodeId | None:
        """The quoted receiver, if this node has probably sent the datagram there; `None` otherwise."""
        if sender != self._me or not 0 <= self._outbox.number - number < WINDOW:
            return None
        if receiver != ANYBODY:
            register = self._replica.nodes.get(receiver)
            if register is None or register.address != address:
                return None
        return receiver if self._reported.accept(number) else None
