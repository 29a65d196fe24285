"""Checks that an attacker cannot make nodes flood others.

- A node sends no more bytes to an address of the stranger than came from there.
- In a cluster with keys, it sends only cookies there. There is one exception. The stranger may deliver a
  node's datagram before the node itself does. If the receiver lacks the node's register, it must assume that
  the node is at the stranger's address.
- A node of another protocol version gets no answer.
"""

from __future__ import annotations

from collections import Counter

from gossipgroups.protocol.ids import ANYBODY, Address
from gossipgroups.protocol.wire.messages import Cookie
from sims.engine import Process
from sims.invariants.broken import Broken
from sims.invariants.outsiders import Outsiders
from sims.invariants.replay import header_of


class Answered:
    """Checks what nodes send to outsiders."""

    def __init__(self, outsiders: Outsiders, tally: Counter[str]) -> None:
        self._outsiders = outsiders
        self._tally = tally
        self._left: Counter[tuple[int, Address]] = Counter()
        """How many bytes a process may still send to an address."""
        self._brought: Counter[tuple[int, Address]] = Counter()
        """How many of these bytes need not be cookies."""

    def received(self, process: Process, datagram: bytes, source: Address) -> None:
        """Count the bytes of a datagram from this address."""
        if self._outsiders.get(source) == "stranger":
            self._left[process.number, source] += len(datagram)

    def taken(self, process: Process, datagram: bytes, source: Address, reason: str | None) -> None:
        """Count a datagram that was accepted from the stranger, as it came before the original."""
        if reason is not None or self._outsiders.get(source) != "stranger":
            return
        if header_of(process, datagram).receiver != ANYBODY:
            self._tally["brought by a stranger"] += 1
            self._brought[process.number, source] += len(datagram)

    def sent(self, process: Process, datagram: bytes, target: Address) -> None:
        """Check a datagram that a process has sent."""
        kind = self._outsiders.get(target)
        if kind == "other version":
            raise Broken("answers", f"{process.name} answered a node of another version at {target}")
        if kind != "stranger":
            return
        self._tally["stranger answered"] += 1
        self._left[process.number, target] -= len(datagram)
        if (left := self._left[process.number, target]) < 0:
            raise Broken(
                "answers", f"{process.name} sent {-left} bytes more to {target} than came from there"
            )
        if process.node.keys is not None:
            sections = process.node.read(datagram).sections
            if all(isinstance(each, Cookie) for each in sections):
                return
            self._brought[process.number, target] -= len(datagram)
            if self._brought[process.number, target] < 0:
                raise Broken("answers", f"{process.name} sent {sections} to a stranger at {target}")
