"""Encodes diagnostic probes and decodes their replies. Performs no I/O.

Each probe is a ping to the wildcard node id, which has no side effects. Probes use different keys and cluster
names, so the replies reveal which ones the node accepts.
"""

from dataclasses import dataclass
from enum import Enum
from typing import NamedTuple

from gossipgroups.errors import BadPacket
from gossipgroups.protocol.ids import NODE_ID_BYTES, WILDCARD_ID, Address, NodeId, Peer, Random
from gossipgroups.protocol.keys import KEY_ID_BYTES, Entropy, KeyRing
from gossipgroups.protocol.wire.codec import pack_section, unpack_payload
from gossipgroups.protocol.wire.header import unpack_header
from gossipgroups.protocol.wire.messages import NO_COOKIE, Cookie, Nack, Ping, Proof, Want
from gossipgroups.protocol.wire.outbox import Outbox
from gossipgroups.protocol.wire.seal import ANY_CLUSTER, SEALED, Seal, make_seal

HASH_BYTES = 8
WANT_BYTES = 5
"""Size in bytes of an empty `Want` section, which is used as padding."""


class ProbeKind(Enum):
    """The cluster name and keys with which a probe is sent."""

    OURS = "our cluster, our keys"
    ANY_CLUSTER = "any cluster, our keys"
    NO_KEYS = "any cluster, unencrypted"
    OTHER_KEYS = "our cluster, our secondary keys"


class Probe(NamedTuple):
    """A probe of one address, padded to at most `size` bytes. `unfragmented` sets "don't fragment"."""

    kind: ProbeKind
    address: Address
    size: int = 0
    unfragmented: bool = False


@dataclass(frozen=True, slots=True)
class Reply:
    """A reply to a probe. `probe` is `None` if the reply could not be decrypted."""

    probe: Probe | None
    seconds: float = 0.0
    """Round-trip time."""
    node_id: NodeId | None = None
    is_own: bool = False
    """Whether the probe looped back to the socket that sent it."""
    key_id: str = ""
    """Id of the key that encrypted an undecryptable reply, or of the secondary key that was accepted."""


class _Sender:
    """A sender identity for one combination of cluster name and key."""

    def __init__(self, seal: Seal, random: Random, key_id: str = "") -> None:
        self.seal = seal
        self.me = NodeId(random.randbytes(NODE_ID_BYTES))
        self.outbox = Outbox(self.me, seal)
        self.key_id = key_id


class ProbeCodec:
    """Encodes probes and matches replies to them. Times are seconds on any monotonic clock."""

    def __init__(self, cluster: str, ring: KeyRing | None, random: Random, entropy: Entropy) -> None:
        self._random = random
        self._pending: dict[int, tuple[Probe, float]] = {}
        """Probes and their send times, by ping sequence number."""

        def sender(name: str, keys: KeyRing | None, key_id: str = "") -> _Sender:
            return _Sender(make_seal(name, keys, entropy), random, key_id)

        self._senders: dict[ProbeKind, list[_Sender]] = {
            ProbeKind.OURS: [sender(cluster, ring)],
            ProbeKind.ANY_CLUSTER: [sender(ANY_CLUSTER, ring)],
        }
        if ring is not None:
            self._senders[ProbeKind.NO_KEYS] = [sender(ANY_CLUSTER, None)]
            self._senders[ProbeKind.OTHER_KEYS] = [
                sender(cluster, ring.use(key), key) for key in ring.ids[1:]
            ]

    def fallbacks(self) -> tuple[ProbeKind, ...]:
        """Return the kinds of probe to try if `ProbeKind.OURS` gets no reply."""
        return tuple(
            kind for kind, senders in self._senders.items() if senders and kind is not ProbeKind.OURS
        )

    def make(self, probe: Probe, now: float) -> list[bytes]:
        """Encode a probe as one datagram per applicable key."""
        return [self._make(sender, probe, now) for sender in self._senders[probe.kind]]

    def read(self, datagram_untrusted: bytes, now: float) -> list[Reply]:
        """Decode the replies in a datagram. A node may batch several together."""
        for senders in self._senders.values():
            for sender in senders:
                try:
                    packed, payload = sender.seal.open(datagram_untrusted)
                    sections = unpack_payload(payload)
                except BadPacket:
                    continue
                header = unpack_header(packed)
                if sender.me in header:
                    return [
                        Reply(probe, now - sent_at, header.sender, header.sender == sender.me, sender.key_id)
                        for section in sections
                        if isinstance(section, Cookie | Nack | Ping) and section.number in self._pending
                        for probe, sent_at in [self._pending[section.number]]
                    ]
        if datagram_untrusted[:1] == bytes((SEALED,)):
            return [Reply(None, key_id=datagram_untrusted[1 : 1 + KEY_ID_BYTES].hex())]
        return []

    def _make(self, sender: _Sender, probe: Probe, now: float) -> bytes:
        number = self._random.getrandbits(32)
        self._pending[number] = (probe, now)
        peer = Peer(WILDCARD_ID, probe.address)
        sections = [pack_section(Ping(number, 0, 0)), pack_section(Proof(NO_COOKIE))]
        padding = probe.size - sender.outbox.size_of(b"".join(sections)) - WANT_BYTES
        if padding > 0:  # nodes read only the ping in a wildcard datagram
            sections.append(pack_section(Want(bytes(padding // HASH_BYTES * HASH_BYTES))))
        for section in sections:
            sender.outbox.add(peer, section)
        [(datagram, _)] = sender.outbox.drain(lambda capacity: [], lambda peer: b"")
        return datagram
