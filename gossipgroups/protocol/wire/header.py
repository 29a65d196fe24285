"""The datagram header: sender id, receiver id and sequence number.

Sequence numbers start at 1 and are never reused, and a node gets a new random id on every start. Sender and
number therefore identify a datagram uniquely, and the receiver id binds it to one run of one node. Replay
protection relies on both properties.
"""

from typing import NamedTuple

from gossipgroups.protocol.ids import NODE_ID_BYTES, NodeId
from gossipgroups.protocol.wire.messages import Section

NUMBER_BYTES = 6
HEADER_BYTES = 2 * NODE_ID_BYTES + NUMBER_BYTES


class Header(NamedTuple):
    """Sender id, receiver id (`WILDCARD_ID` if only the address is known) and sequence number."""

    sender: NodeId
    receiver: NodeId
    number: int

    def pack(self) -> bytes:
        """Encode the header."""
        return pack_header(*self)


class Message(NamedTuple):
    """A verified and decoded datagram."""

    sender: NodeId
    receiver: NodeId
    number: int
    sections: list[Section]


def pack_header(sender: NodeId, receiver: NodeId, number: int) -> bytes:
    """Encode a header."""
    return sender + receiver + number.to_bytes(NUMBER_BYTES, "big")


def unpack_header(packed: bytes) -> Header:
    """Decode a header."""
    return Header(
        NodeId(packed[:NODE_ID_BYTES]),
        NodeId(packed[NODE_ID_BYTES : 2 * NODE_ID_BYTES]),
        int.from_bytes(packed[2 * NODE_ID_BYTES : HEADER_BYTES], "big"),
    )
