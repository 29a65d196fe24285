"""Checks that nodes cannot be used for traffic amplification.

- A node sends no more bytes to an attacker's address than it received from it.
- In an encrypted cluster, it sends only cookies to that address. The exception is when an attacker's copy of
  a datagram arrives before the original, and the node does not know the sender's real address yet.
- A node with a different protocol version gets no reply.
"""

from collections import Counter

from gossipgroups.protocol.ids import WILDCARD_ID, Address
from gossipgroups.protocol.wire.messages import Cookie
from sims.engine import Process
from sims.invariants.broken import Broken
from sims.invariants.outsiders import Outsiders
from sims.invariants.replay import header_of


class AmplificationCheck:
    """Checks the traffic that nodes send to attackers and to nodes of incompatible versions."""

    def __init__(self, outsiders: Outsiders, tally: Counter[str]) -> None:
        self._outsiders = outsiders
        self._tally = tally
        self._credit: Counter[tuple[int, Address]] = Counter()
        """Bytes that a process may still send to an address."""
        self._raced_credit: Counter[tuple[int, Address]] = Counter()
        """The part of that credit that may be spent on messages other than cookies."""

    def received(self, process: Process, datagram: bytes, source: Address) -> None:
        """Credit an attacker's address with the size of a received datagram."""
        if self._outsiders.get(source) == "stranger":
            self._credit[process.number, source] += len(datagram)

    def taken(self, process: Process, datagram: bytes, source: Address, reason: str | None) -> None:
        """Credit an attacker's copy that was accepted because it arrived before the original."""
        if reason is not None or self._outsiders.get(source) != "stranger":
            return
        if header_of(process, datagram).receiver != WILDCARD_ID:
            self._tally["brought by a stranger"] += 1
            self._raced_credit[process.number, source] += len(datagram)

    def sent(self, process: Process, datagram: bytes, target: Address) -> None:
        """Check an outgoing datagram against the target's credit."""
        kind = self._outsiders.get(target)
        if kind == "other version":
            raise Broken("answers", f"{process.name} replied to a node of another version at {target}")
        if kind != "stranger":
            return
        self._tally["stranger answered"] += 1
        self._credit[process.number, target] -= len(datagram)
        if (credit := self._credit[process.number, target]) < 0:
            raise Broken("answers", f"{process.name} sent {-credit} more bytes to {target} than it received")
        if process.node.keys is not None:
            sections = process.node.read(datagram).sections
            if all(isinstance(section, Cookie) for section in sections):
                return
            self._raced_credit[process.number, target] -= len(datagram)
            if self._raced_credit[process.number, target] < 0:
                raise Broken("answers", f"{process.name} sent {sections} to an attacker at {target}")
