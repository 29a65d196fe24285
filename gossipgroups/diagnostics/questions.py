"""The questions that a check sends to an address, and what their answers mean. Has no I/O of its own.

Each is a ping to anybody, which changes nothing at the node. They differ in how they are sealed. So an answer
also says which of the keys and cluster names are right.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum
from typing import NamedTuple

from gossipgroups.errors import BadPacket
from gossipgroups.protocol.ids import ANYBODY, NODE_ID_BYTES, Address, NodeId, Peer, Random
from gossipgroups.protocol.keys import KEY_ID_BYTES, Entropy, KeyRing
from gossipgroups.protocol.wire.codec import pack_section, unpack_payload
from gossipgroups.protocol.wire.header import unpack_header
from gossipgroups.protocol.wire.messages import NO_COOKIE, Cookie, Nack, Ping, Proof, Want
from gossipgroups.protocol.wire.outbox import Outbox
from gossipgroups.protocol.wire.seal import ANY_CLUSTER, SEALED, Seal, make_seal

HASH_BYTES = 8
WANT_BYTES = 5
"""Bytes of a `Want` besides its hashes."""


class Ask(Enum):
    """How a question is sealed, and so what an answer means."""

    OURS = "as the nodes of the cluster do"
    ANY_CLUSTER = "for any cluster, with our keys or like us without"
    NO_KEYS = "for any cluster, without keys"
    OTHER_KEYS = "with our other keys"


class Question(NamedTuple):
    """What is asked at an address. `size` is that of the datagram at most; 0 for the smallest.

    `whole`: routers may not fragment it.
    """

    ask: Ask
    address: Address
    size: int = 0
    whole: bool = False


@dataclass(frozen=True, slots=True)
class Answer:
    """What has come back. `question` is `None` if the answer cannot be read."""

    question: Question | None
    seconds: float = 0.0
    """The round trip."""
    node_id: NodeId | None = None
    is_own: bool = False
    """Whether the question itself has come back: the address is that of the socket that asks."""
    key_id: str = ""
    """The key of an answer that cannot be read, or the one of our other keys that the node has accepted."""


class _Asker:
    """Makes questions with one seal, and reads their answers."""

    def __init__(self, seal: Seal, random: Random, key_id: str = "") -> None:
        self.seal = seal
        self.me = NodeId(random.randbytes(NODE_ID_BYTES))
        self.outbox = Outbox(self.me, seal)
        self.key_id = key_id


class Questions:
    """The questions of one check. Times are in seconds on any clock that only moves forward."""

    def __init__(self, cluster: str, ring: KeyRing | None, random: Random, entropy: Entropy) -> None:
        self._random = random
        self._waiting: dict[int, tuple[Question, float]] = {}
        """Each question by the number of its ping, and when it was sent."""

        def asker(name: str, keys: KeyRing | None, key_id: str = "") -> _Asker:
            return _Asker(make_seal(name, keys, entropy), random, key_id)

        self._askers: dict[Ask, list[_Asker]] = {
            Ask.OURS: [asker(cluster, ring)],
            Ask.ANY_CLUSTER: [asker(ANY_CLUSTER, ring)],
        }
        if ring is not None:
            self._askers[Ask.NO_KEYS] = [asker(ANY_CLUSTER, None)]
            self._askers[Ask.OTHER_KEYS] = [asker(cluster, ring.use(each), each) for each in ring.ids[1:]]

    def ways(self) -> tuple[Ask, ...]:
        """Return how a node can be asked that does not answer `Ask.OURS`."""
        return tuple(ask for ask, askers in self._askers.items() if askers and ask is not Ask.OURS)

    def make(self, question: Question, now: float) -> list[bytes]:
        """Return the datagrams that ask a question: one with each key that it is to be asked with."""
        return [self._make(asker, question, now) for asker in self._askers[question.ask]]

    def read(self, datagram_untrusted: bytes, now: float) -> list[Answer]:
        """Return what a datagram answers. A node answers all questions of a turn in one."""
        for askers in self._askers.values():
            for asker in askers:
                try:
                    packed, payload = asker.seal.open(datagram_untrusted)
                    sections = unpack_payload(payload)
                except BadPacket:
                    continue
                header = unpack_header(packed)
                if asker.me in header:
                    return [
                        Answer(question, now - at, header.sender, header.sender == asker.me, asker.key_id)
                        for section in sections
                        if isinstance(section, Cookie | Nack | Ping) and section.number in self._waiting
                        for question, at in [self._waiting[section.number]]
                    ]
        if datagram_untrusted[:1] == bytes((SEALED,)):
            return [Answer(None, key_id=datagram_untrusted[1 : 1 + KEY_ID_BYTES].hex())]
        return []

    def _make(self, asker: _Asker, question: Question, now: float) -> bytes:
        number = self._random.getrandbits(32)
        self._waiting[number] = (question, now)
        peer = Peer(ANYBODY, question.address)
        sections = [pack_section(Ping(number, 0, 0)), pack_section(Proof(NO_COOKIE))]
        room = question.size - asker.outbox.size_of(b"".join(sections)) - WANT_BYTES
        if room > 0:  # a node reads nothing of a datagram to anybody but the ping, so this only fills it
            sections.append(pack_section(Want(bytes(room // HASH_BYTES * HASH_BYTES))))
        for section in sections:
            asker.outbox.add(peer, section)
        [(datagram, _)] = asker.outbox.drain(lambda room: [], lambda peer: b"")
        return datagram
