"""Checks which datagrams nodes accept, and which they reject.

- A node accepts only datagrams that another node has sent to it.
- It accepts each number of a sender once at most. A node and its clone count as one sender.
- A rejected datagram changes no register. Nor does a question to any node.
- A node that holds the register of another node accepts nothing from a clone of that node. The exception is a
  clone that has received a cookie or a ping for the original, and answers it.
- Datagrams between correct nodes are rejected only for a few reasons (`EXPECTED`).

The check recognizes datagrams by their bytes. It reads sender and number from the header.
"""

from __future__ import annotations

from collections import Counter

from gossipgroups.errors import BadPacket
from gossipgroups.protocol.ids import ANYBODY, Address, NodeId
from gossipgroups.protocol.keys import KEY_ID_BYTES
from gossipgroups.protocol.wire.header import HEADER_BYTES, Header, unpack_header
from gossipgroups.protocol.wire.messages import Ack, Cookie, Ping, Proof
from gossipgroups.protocol.wire.seal import TAG_BYTES
from sims.engine import Process
from sims.invariants.broken import Broken
from sims.invariants.outsiders import Outsiders

EXPECTED = ("own datagram", "replayed", "for another", "unproved")
"""Why a node may reject a datagram of a correct node, in this order:

- A restarted process has sent it to its own address.
- The network has duplicated it.
- It was for the node that had the address before.
- It has arrived before the register of its sender.
"""


def header_of(process: Process, datagram: bytes) -> Header:
    """The header of a datagram in the cluster of this process. It is not encrypted."""
    at = 1 + (TAG_BYTES if process.node.keys is None else KEY_ID_BYTES)
    return unpack_header(datagram[at : at + HEADER_BYTES])


class Admitted:
    """Checks accepted and rejected datagrams."""

    def __init__(self, outsiders: Outsiders, tally: Counter[str]) -> None:
        self._outsiders = outsiders
        self._tally = tally
        self._makers: dict[bytes, Process] = {}
        self._taken: set[tuple[NodeId, NodeId, int]] = set()
        """The accepted datagrams: receiver, sender and number."""
        self._changes = 0
        self._knows_home = True
        self._proved: set[tuple[NodeId, NodeId]] = set()
        """A receiver, and a node whose clone can prove to this receiver that it is the original."""

    def sent(self, process: Process, datagram: bytes) -> None:
        """Record who has sent a datagram.

        Without keys, a clone may send the same bytes as the original. The original then counts as the sender.
        """
        if process.address in self._outsiders:
            self._makers.setdefault(datagram, process)
        else:
            self._makers[datagram] = process

    def received(self, process: Process, datagram: bytes, source: Address) -> None:
        """Record what a node holds before it gets a datagram."""
        replica = process.node.state.replica
        self._changes = replica.changes
        if self._outsiders.get(source) == "twin":
            sender = header_of(process, datagram).sender
            self._knows_home = sender in replica.nodes
            if _answers(process, datagram):
                # The ping was for the original. It was cloned before it answered, or the stranger has sent
                # the ping to the clone too.
                self._proved.add((process.node.node_id, sender))

    def read_by_clone(self, clone: Process, datagram: bytes) -> None:
        """Record that a clone has got a ping for the original, from the stranger. The clone can answer it."""
        maker = self._makers.get(datagram)
        if maker is None or header_of(clone, datagram).receiver != clone.node.node_id:
            return
        if any(isinstance(section, Ping) for section in maker.node.read(datagram).sections):
            self._proved.add((maker.node.node_id, clone.node.node_id))

    def taken(self, process: Process, datagram: bytes, source: Address, reason: str | None) -> None:
        """Check whether a node was right to accept a datagram, or to reject it."""
        maker = self._makers.get(datagram)
        if reason is None:
            self._accepted(process, maker, datagram, source)
        else:
            self._tally[f"refused: {reason}"] += 1
            self._unchanged(process, reason)
            if maker is not None:
                self._dropped(process, maker, source, reason)

    def _accepted(self, process: Process, maker: Process | None, datagram: bytes, source: Address) -> None:
        node = process.node
        if maker is None:
            # Without keys, anybody can ask which node is there.
            if node.keys is not None or node.read(datagram).receiver != ANYBODY:
                raise Broken("admission", f"{process.name} took in what no node has sent")
            self._unchanged(process, "a question")
            return
        header = header_of(process, datagram)
        kind = self._outsiders.get(maker.address)
        if kind == "other version":
            raise Broken("admission", f"{process.name} took in a datagram of another version")
        if header.receiver == ANYBODY:
            self._unchanged(process, "a question")
            return
        if header.receiver != node.node_id:
            raise Broken("admission", f"{process.name} took in what {maker.name} sent to another node")
        this = (node.node_id, header.sender, header.number)
        if this in self._taken:
            raise Broken("admission", f"{process.name} took in number {header.number} of {maker.name} twice")
        self._taken.add(this)
        if self._outsiders.get(source) == "twin":
            self._tally["twin taken in"] += 1
            pair = (node.node_id, header.sender)
            if any(isinstance(section, Proof) for section in node.read(datagram).sections):
                # The original had just received a cookie when it was cloned. The clone returns it.
                self._proved.add(pair)
            if self._knows_home and pair not in self._proved:
                raise Broken(
                    "admission", f"{process.name} listened to the twin of {maker.name}, whose home it knows"
                )

    def _dropped(self, process: Process, maker: Process, source: Address, reason: str) -> None:
        kind = self._outsiders.get(maker.address)
        if kind == "other version":
            right = reason == "version"
        elif reason == "elsewhere":
            # A node's register says at which address it is. Without the register, the address counts from
            # which its first datagram came. The stranger chose that if it was faster than the node.
            register = process.node.state.replica.nodes.get(maker.node.node_id)
            deaf = register is None or register.address != maker.address
            self._tally["deaf until the register comes"] += deaf and source == maker.address
            right = source != maker.address or kind == "twin" or deaf
        else:
            right = reason in EXPECTED
        if not right:
            raise Broken("datagrams", f"{process.name} refused a datagram of {maker.name}: {reason}")

    def _unchanged(self, process: Process, what: str) -> None:
        if process.node.state.replica.changes != self._changes:
            raise Broken("admission", f"{process.name} dropped a datagram ({what}), and holds something else")


def _answers(process: Process, datagram: bytes) -> bool:
    """Returns whether a datagram answers a ping that this process has sent. Nobody can guess its number."""
    try:
        message = process.node.read(datagram)
    except BadPacket:
        return False
    prober, contacts = process.node._prober, process.node._contacts
    numbers = [section.number for section in message.sections if isinstance(section, Ack | Cookie)]
    return any(prober.pinged_address(message.sender, each) or contacts.awaits(each) for each in numbers)
