"""Builds attack datagrams: garbage, malformed datagrams and well-formed requests.

The attacker knows only the cluster name and publicly disclosed node ids. Against an encrypted cluster it
sends plaintext or uses a wrong key, sometimes labelled with the correct key id.
"""

import os
import random
from collections.abc import Sequence

from gossipgroups.config import DATAGRAM_BYTES
from gossipgroups.protocol.ids import NODE_ID_BYTES, Address, NodeId
from gossipgroups.protocol.keys import KEY_ID_BYTES, Key, KeyRing
from gossipgroups.protocol.registers import NodeRegister
from gossipgroups.protocol.status import Status
from gossipgroups.protocol.wire.codec import pack_payload, pack_section
from gossipgroups.protocol.wire.header import Header
from gossipgroups.protocol.wire.messages import (
    COOKIE_BYTES,
    NO_COOKIE,
    REFUSED,
    ROOT,
    Accusation,
    Accusations,
    Ack,
    AckRequest,
    Buckets,
    Entry,
    Hashes,
    Interval,
    Ping,
    PingReq,
    Proof,
    Repair,
    Rumours,
    Section,
    Want,
)
from gossipgroups.protocol.wire.seal import make_seal

MAX_UDP_PAYLOAD = 65_507
"""Maximum UDP payload over IPv4, in bytes."""
SECTION_REPEATS = 20
"""Number of times a section is repeated in one datagram."""
ALL = 2**64 - 1


class PacketBuilder:
    """Builds the datagrams of one attacker."""

    def __init__(self, cluster: str, key: Key | None, rng: random.Random) -> None:
        self._key = key
        self._rng = rng
        self._plain = make_seal(cluster, None, os.urandom)
        self._seal = (
            self._plain
            if key is None
            else make_seal(cluster, KeyRing([Key.generate(os.urandom)]), os.urandom)
        )
        self._number = 0
        self.node_id = NodeId(os.urandom(NODE_ID_BYTES))

    def write(self, receiver: NodeId, sections: Sequence[Section]) -> bytes:
        """Encode a datagram for `receiver`."""
        self._number += 1
        header = Header(self.node_id, receiver, self._number).pack()
        payload = pack_payload([pack_section(section) for section in sections])
        if self._key is None:
            return self._seal.seal(header, payload)
        variant = self._rng.randrange(3)
        datagram = (self._plain if variant == 0 else self._seal).seal(header, payload)
        return datagram if variant < 2 else datagram[:1] + self._key.packed_id + datagram[1 + KEY_ID_BYTES :]

    def malformed(self, receiver: NodeId) -> bytes:
        """Return a datagram with an invalid size, version or payload."""
        rng = self._rng
        good = self.write(receiver, [Ping(rng.getrandbits(32), 0, 0)])
        return rng.choice(
            (
                b"",
                bytes((rng.randrange(256),)),
                good[: rng.randrange(1, len(good))],
                good + bytes(1 + DATAGRAM_BYTES - len(good)),
                good + bytes(8000),
                rng.randbytes(MAX_UDP_PAYLOAD),
                bytes((rng.choice((0, 3, 255)),)) + good[1:],
                good + b"\x00",
                good[:1] + bytes(8) + good[9:],
            )
        )

    def repair(self) -> list[Section]:
        """Return a repair request that decodes correctly but may be semantically invalid."""
        rng = self._rng
        subset = rng.randbytes(8 * 100)
        overlapping = [Interval(0, ALL, b"")] * SECTION_REPEATS
        request: Section = rng.choice(
            (
                Buckets(0, b""),
                Buckets(ALL, subset[: 8 * 64]),
                Buckets(3, subset[:8]),
                Hashes([Interval(0, ALL, b"")]),
                Hashes([Interval(0, ALL, subset)]),
                Hashes(overlapping),
                Want(subset),
                Want(b""),
            )
        )
        return rng.choice(([request], [Ping(rng.getrandbits(32), 0, 0), request]))

    def request(self, own: Address, others: Sequence[NodeId], foreign_cookie: bytes) -> list[Section]:
        """Return a request that might elicit a larger reply. `own` is the address to advertise."""
        rng = self._rng
        number = rng.getrandbits(32)
        ping = Ping(number, rng.getrandbits(64), 0)
        register = NodeRegister(self.node_id, 0, Status.ALIVE, own, "s").packed
        proof = Proof(rng.choice((NO_COOKIE, rng.randbytes(COOKIE_BYTES), foreign_cookie)))
        request = AckRequest(0, [Entry(ROOT, 0, 0, b"")])
        accusations = Accusations([Accusation(peer, 0, self.node_id, REFUSED) for peer in others])
        requests: tuple[list[Section], ...] = (
            [Ping(1, 0, 0)],
            [Ping(number, 0, 0)],
            [ping],
            [proof, ping],
            [ping] * SECTION_REPEATS,
            [Buckets(0, b"")],
            [ping, Buckets(0, b"")],
            [proof, ping, Buckets(0, b""), Rumours([register])],
            [Rumours([register]), Buckets(0, b"")],
            [Repair([register], []), ping],
            [request],
            [ping, request],
            [request] * SECTION_REPEATS,
            [Want(rng.randbytes(8 * 100))],
            [ping, Hashes([Interval(0, ALL, b"")])],
            [Ack(number, rng.getrandbits(64)), Buckets(0, b"")],
            [accusations, ping],
            [PingReq(number, other) for other in others],
        )
        return rng.choice(requests)


def flood_of(size: int, key: Key | None, rng: random.Random) -> bytes:
    """Return an invalid datagram of random bytes with a plausible prefix."""
    heads = [b"\x01", b"\x02", b"\x03", b""] + ([] if key is None else [b"\x02" + key.packed_id])
    head = rng.choice(heads)
    return (head + rng.randbytes(size))[:size]
