"""Collects what one turn sends to each peer, and packs it into as few datagrams as possible.

No datagram is longer than `FILLED_BYTES`, unless a section alone is longer than `ROOM`. Only the last
datagram to each live node is filled up with rumours. In others, they would use up their tellings on a node
that was just told.

A peer that is limited gets no more bytes as an answer than it has sent. If that is not enough, it is asked to
validate its address.
"""

from __future__ import annotations

from collections.abc import Callable

from gossipgroups.config import FILLED_BYTES
from gossipgroups.protocol.ids import Address, NodeId, Peer
from gossipgroups.protocol.wire.codec import ARRAY_BYTES, pack_payload
from gossipgroups.protocol.wire.header import pack_header
from gossipgroups.protocol.wire.messages import MAX_SECTIONS
from gossipgroups.protocol.wire.seal import SEAL_BYTES, Seal

SHORT_ARRAY, ARRAY_GROWTH = 15, 2
"""With more sections than this, the head of the array is longer by `ARRAY_GROWTH` bytes."""
ROOM = FILLED_BYTES - SEAL_BYTES - ARRAY_BYTES
"""Bytes of sections in one datagram, even if it is encrypted."""

Filler = Callable[[int], list[bytes]]
"""Returns packed sections of at most this many bytes together."""
Ask = Callable[[Peer], bytes]
"""Returns the packed section that asks a peer to validate its address."""


class _Parcel:
    """One datagram that is being filled."""

    __slots__ = ("room", "sections")

    def __init__(self, room: int) -> None:
        self.sections: list[bytes] = []
        self.room = room

    def has_room(self, content: bytes, count: int = 1) -> bool:
        """Whether `count` sections with this content fit. Three slots are reserved for rumours."""
        return self.room >= len(content) and len(self.sections) + count <= MAX_SECTIONS - 3


class Outbox:
    """Collects the sections of a turn, and makes sealed datagrams of them, numbered from 1."""

    __slots__ = ("_limits", "_members", "_number", "_parcels", "_seal", "_sealed", "_sender", "_short")

    def __init__(self, sender: NodeId, seal: Seal) -> None:
        self._sender = sender
        self._seal = seal
        self._number = 0
        self._parcels: dict[Peer, list[_Parcel]] = {}
        self._members: set[Peer] = set()
        """The live nodes whose last datagram is filled with rumours."""
        self._limits: dict[Peer, int] = {}
        """How many more bytes each limited peer may get."""
        self._sealed: list[tuple[bytes, Address]] = []
        """Datagrams that were made already."""
        self._short: dict[Peer, None] = {}
        """Peers whose limit was too small."""

    def __contains__(self, peer: Peer) -> bool:
        return peer in self._parcels

    @property
    def _room(self) -> int:
        """Bytes of sections in a datagram as it is sealed now."""
        return ROOM + SEAL_BYTES - self._seal.overhead

    @property
    def number(self) -> int:
        """The number of the datagram that was made last; 0 if there is none."""
        return self._number

    def add(self, peer: Peer, section: bytes) -> None:
        """Send a packed section to a peer this turn."""
        parcels = self._parcels.get(peer)
        if parcels is None:
            parcels = self._parcels[peer] = [_Parcel(self._room)]
        elif not parcels[-1].has_room(section):
            parcels.append(_Parcel(self._room))
        parcel = parcels[-1]
        parcel.sections.append(section)
        parcel.room -= len(section)

    def add_sealed(self, seal: Seal, peer: Peer, section: bytes) -> None:
        """Send a packed section to a peer in a datagram of its own, which another seal makes."""
        self._number += 1
        header = pack_header(self._sender, peer.node_id, self._number)
        self._sealed.append((seal.seal(header, pack_payload([section])), peer.address))

    def size_of(self, section: bytes) -> int:
        """The size of a datagram with only this section."""
        return self._seal.overhead + 1 + len(section)

    def answer(self, peer: Peer, section: bytes) -> bool:
        """Send a packed section to a peer in answer to a datagram. Returns whether its limit allows that."""
        left = self._limits.get(peer)
        if left is not None:
            parcels = self._parcels.get(peer)
            if parcels is None or not parcels[-1].has_room(section):
                left -= self.size_of(section)
            else:
                left -= len(section) + ARRAY_GROWTH * (len(parcels[-1].sections) == SHORT_ARRAY)
            if left < 0:
                self._short[peer] = None
                return False
            self._limits[peer] = left
        self.add(peer, section)
        return True

    def add_together(self, peer: Peer, sections: list[bytes]) -> None:
        """Send a few small sections in one datagram, or none of them if they exceed the peer's limit."""
        content = b"".join(sections)
        if peer in self._limits:
            if self._limits[peer] < self.size_of(content):
                self._short[peer] = None
                return
            self._limits[peer] -= self.size_of(content)
        parcels = self._parcels.setdefault(peer, [])
        if not parcels or not parcels[-1].has_room(content, len(sections)):
            parcels.append(_Parcel(self._room))
        parcels[-1].sections += sections
        parcels[-1].room -= len(content)

    def open(self, peer: Peer) -> None:
        """Send at least one datagram to a live node in this turn, even if it has only rumours.

        Only these datagrams are filled with rumours: other nodes would use up the tellings.
        """
        self._members.add(peer)
        if peer not in self._parcels:
            self._parcels[peer] = [_Parcel(self._room)]

    def limit(self, peer: Peer, size: int) -> None:
        """Limit the answers to a peer whose address is not validated, to the bytes that it has sent."""
        self._limits[peer] = self._limits.get(peer, 0) + size

    def unlimit(self, peer: Peer) -> None:
        """Lift the limit of a peer, as its address is validated."""
        self._limits.pop(peer, None)
        self._short.pop(peer, None)

    def limited(self, peer: Peer) -> bool:
        """Whether the answers to a peer are limited in this turn."""
        return peer in self._limits

    def withholds(self, peer: Peer) -> bool:
        """Whether a peer must validate its address before it gets a large answer. If so, it is asked to."""
        if peer in self._limits:
            self._short[peer] = None
        return peer in self._limits

    def drain(self, fill: Filler, ask: Ask) -> list[tuple[bytes, Address]]:
        """Make the turn's datagrams. Calls `fill` once for each live node, `ask` for peers at their limit."""
        if not (self._parcels or self._short or self._sealed):
            self._limits.clear()
            return []
        for peer in list(self._short):
            self.answer(peer, ask(peer))
        datagrams, self._sealed = self._sealed, []
        for peer, parcels in self._parcels.items():
            if peer in self._members:
                parcels[-1].sections += fill(parcels[-1].room)
            for parcel in parcels:
                if parcel.sections:
                    self._number += 1
                    header = pack_header(self._sender, peer.node_id, self._number)
                    datagrams.append((self._seal.seal(header, pack_payload(parcel.sections)), peer.address))
        self._parcels.clear()
        self._members.clear()
        self._limits.clear()
        self._short.clear()
        return datagrams
