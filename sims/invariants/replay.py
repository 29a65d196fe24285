"""Checks datagram admission and replay protection.

- A node accepts only datagrams that a peer addressed to it.
- It accepts each of a sender's sequence numbers at most once. A node and its clone count as one sender.
- No dropped datagram, discovery ping (addressed to any node) or remote query changes a register.
- A node that has a peer's register accepts nothing from that peer's clone, unless the clone replies to a
  cookie or ping meant for the original.
- Datagrams between correct nodes are dropped only for the reasons in `EXPECTED`.

Datagrams are identified by their bytes. The sender and sequence number come from the header.
"""

from collections import Counter

from gossipgroups.errors import BadPacket
from gossipgroups.protocol.ids import WILDCARD_ID, Address, NodeId
from gossipgroups.protocol.keys import KEY_ID_BYTES
from gossipgroups.protocol.wire.header import HEADER_BYTES, Header, unpack_header
from gossipgroups.protocol.wire.messages import Ack, Cookie, Ping, Proof
from gossipgroups.protocol.wire.seal import TAG_BYTES
from sims.engine import Process
from sims.invariants.broken import Broken
from sims.invariants.outsiders import Outsiders

EXPECTED = ("own datagram", "replayed", "for another", "unproved")
"""Legitimate reasons to drop a correct node's datagram. In order, they mean:

- A restarted process sent it to its own address.
- The network duplicated it.
- It was meant for the previous owner of the address.
- It arrived before its sender's register.
"""


def header_of(process: Process, datagram: bytes) -> Header:
    """Parse the plaintext header of a datagram from this process's cluster."""
    offset = 1 + (TAG_BYTES if process.node.keys is None else KEY_ID_BYTES)
    return unpack_header(datagram[offset : offset + HEADER_BYTES])


class ReplayCheck:
    """Checks accepted and rejected datagrams."""

    def __init__(self, outsiders: Outsiders, tally: Counter[str]) -> None:
        self._outsiders = outsiders
        self._tally = tally
        self._origins: dict[bytes, Process] = {}
        self._seen: set[tuple[NodeId, NodeId, int]] = set()
        """Accepted datagrams, as (receiver, sender, sequence number)."""
        self._changes = 0
        self._knows_address = True
        self._proved: set[tuple[NodeId, NodeId]] = set()
        """(receiver, node) pairs for which the node's clone can pass address validation."""

    def sent(self, process: Process, datagram: bytes) -> None:
        """Record the sender of a datagram.

        Without encryption, a clone may send the same bytes as the original, which then counts as the sender.
        """
        if process.address in self._outsiders:
            self._origins.setdefault(datagram, process)
        else:
            self._origins[datagram] = process

    def received(self, process: Process, datagram: bytes, source: Address) -> None:
        """Snapshot a node's state before it receives a datagram."""
        replica = process.node.state.replica
        self._changes = replica.changes
        if self._outsiders.get(source) == "twin":
            sender = header_of(process, datagram).sender
            self._knows_address = sender in replica.nodes
            if _is_ping_reply(process, datagram):
                # The ping was meant for the original. Either the node was cloned before it replied, or the
                # attacker copied the ping to the clone.
                self._proved.add((process.node.node_id, sender))

    def read_by_clone(self, clone: Process, datagram: bytes) -> None:
        """Record that the attacker copied a ping to a clone, which can now impersonate the original node."""
        origin = self._origins.get(datagram)
        if origin is None or header_of(clone, datagram).receiver != clone.node.node_id:
            return
        if any(isinstance(section, Ping) for section in origin.node.read(datagram).sections):
            self._proved.add((origin.node.node_id, clone.node.node_id))

    def taken(self, process: Process, datagram: bytes, source: Address, reason: str | None) -> None:
        """Check a node's decision to accept or drop a datagram."""
        origin = self._origins.get(datagram)
        if origin is None and self._outsiders.get(source) == "query":
            self._unchanged(process, reason or "query")
        elif reason is None:
            self._accepted(process, origin, datagram, source)
        else:
            self._tally[f"refused: {reason}"] += 1
            self._unchanged(process, reason)
            if origin is not None:
                self._dropped(process, origin, source, reason)

    def _accepted(self, process: Process, origin: Process | None, datagram: bytes, source: Address) -> None:
        node = process.node
        if origin is None:
            # An unencrypted cluster accepts discovery pings from any sender.
            if node.keys is not None or node.read(datagram).receiver != WILDCARD_ID:
                raise Broken("admission", f"{process.name} accepted a datagram that no node sent")
            self._unchanged(process, "discovery ping")
            return
        header = header_of(process, datagram)
        kind = self._outsiders.get(origin.address)
        if kind == "other version":
            raise Broken("admission", f"{process.name} accepted a datagram with another protocol version")
        if header.receiver == WILDCARD_ID:
            self._unchanged(process, "discovery ping")
            return
        if header.receiver != node.node_id:
            raise Broken(
                "admission", f"{process.name} accepted a datagram that {origin.name} sent to another node"
            )
        key = (node.node_id, header.sender, header.number)
        if key in self._seen:
            raise Broken(
                "admission", f"{process.name} accepted datagram {header.number} from {origin.name} twice"
            )
        self._seen.add(key)
        if self._outsiders.get(source) == "twin":
            self._tally["twin taken in"] += 1
            pair = (node.node_id, header.sender)
            if any(isinstance(section, Proof) for section in node.read(datagram).sections):
                # The node was cloned just after it received a cookie, which the clone now echoes.
                self._proved.add(pair)
            if self._knows_address and pair not in self._proved:
                raise Broken(
                    "admission",
                    f"{process.name} accepted the clone {origin.name} despite knowing the original's address",
                )

    def _dropped(self, process: Process, origin: Process, source: Address, reason: str) -> None:
        kind = self._outsiders.get(origin.address)
        if kind == "other version":
            justified = reason == "version"
        elif reason == "elsewhere":
            # A node's address comes from its register or, failing that, from the source of its first
            # datagram. The attacker controls the latter if it wins the race.
            register = process.node.state.replica.nodes.get(origin.node.node_id)
            address_unknown = register is None or register.address != origin.address
            self._tally["deaf until the register comes"] += address_unknown and source == origin.address
            justified = source != origin.address or kind == "twin" or address_unknown
        else:
            justified = reason in EXPECTED
        if not justified:
            raise Broken("datagrams", f"{process.name} dropped a datagram from {origin.name}: {reason}")

    def _unchanged(self, process: Process, reason: str) -> None:
        if process.node.state.replica.changes != self._changes:
            raise Broken("admission", f"{process.name} dropped a datagram ({reason}), but its state changed")


def _is_ping_reply(process: Process, datagram: bytes) -> bool:
    """Return whether a datagram replies to one of this process's pings, whose numbers are unguessable."""
    try:
        message = process.node.read(datagram)
    except BadPacket:
        return False
    prober, pings = process.node._prober, process.node._contacts.pings
    numbers = [section.number for section in message.sections if isinstance(section, Ack | Cookie)]
    return any(prober.pinged_address(message.sender, number) or pings.awaits(number) for number in numbers)
