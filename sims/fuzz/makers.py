"""Deterministic generators of fuzz inputs.

`KINDS` lists them and marks those that need the cluster key. They know the wire format, but not the state of
the target node.
"""

import random
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import msgpack

from gossipgroups.config import DATAGRAM_BYTES
from gossipgroups.protocol.ids import Address, NodeId, encode_name
from gossipgroups.protocol.quorum.absent import ANY_JOB, EVERY_GROUP, tags_of
from gossipgroups.protocol.registers import (
    MAX_COUNTER,
    GroupRegister,
    MembershipRegister,
    NodeRegister,
    Register,
)
from gossipgroups.protocol.status import Status
from gossipgroups.protocol.wire.codec import pack_payload, pack_section
from gossipgroups.protocol.wire.messages import (
    ADDRESS_BYTES,
    CHECKS,
    COOKIE_BYTES,
    MAX_MESSAGE,
    NO_COOKIE,
    READY,
    SLOTS,
    Absent,
    Absentee,
    Accusation,
    Accusations,
    Ack,
    AckRequest,
    Acks,
    Answer,
    Ask,
    AskAbsent,
    AskAddress,
    AskGone,
    AskPadding,
    Buckets,
    Busy,
    BusyReport,
    Cookie,
    Entry,
    ForgetHosts,
    FoundingState,
    Gone,
    Hashes,
    Interval,
    JobClaim,
    Joining,
    Nack,
    NotMe,
    Padding,
    Ping,
    PingReq,
    Proof,
    Repair,
    Rumours,
    Scope,
    Section,
    Want,
    YourAddress,
)
from sims.fuzz.corpus import payloads

NAMES = ("g", "h", "a", "member", "x" * 255, "\udcff")
IDS = tuple(NodeId(bytes((number,)) * 8) for number in range(6))
"""A small pool of node ids, some known to the target, so that messages often refer to the same nodes."""
EDGES = (0, 1, 2, 255, 2**16, 2**32 - 1, MAX_COUNTER - 1, MAX_COUNTER, 2**48, 2**63, 2**64 - 1)

Rng = random.Random


def raw(rng: Rng) -> bytes:
    """Generate random bytes of various lengths, including oversized ones."""
    return rng.randbytes(rng.choice((0, 1, 9, 30, 100, 400, 1200, DATAGRAM_BYTES, DATAGRAM_BYTES + 1)))


def damaged(rng: Rng) -> bytes:
    """Mutate a recorded payload by flipping bits, deleting or inserting bytes, or splicing in another."""
    payload = bytearray(rng.choice(payloads()))
    for _ in range(rng.randint(1, 3)):
        offset = rng.randrange(len(payload) + 1)
        match rng.randrange(4):
            case 0 if offset < len(payload):
                payload[offset] ^= 1 << rng.randrange(8)
            case 1:
                del payload[offset : offset + rng.randint(1, 4)]
            case 2:
                payload[offset:offset] = rng.randbytes(rng.randint(1, 4))
            case _:
                payload[offset:] = rng.choice(payloads())[-rng.randint(1, 60) :]
    return bytes(payload)


def nested(rng: Rng) -> bytes:
    """Generate valid msgpack with the wrong structure or field types."""
    sections = [[rng.randrange(len(CHECKS) + 2), *_values(rng, 6, 3)] for _ in range(rng.randrange(5))]
    message = sections if rng.random() < 0.9 else _value(rng, 5)
    packed: bytes = msgpack.packb(message, unicode_errors="surrogateescape")
    return packed


def shaped(rng: Rng) -> bytes:
    """Generate valid messages with boundary values, about nodes and groups that the target knows."""
    sections = [_section(rng) for _ in range(rng.randint(1, 4))]
    return pack_payload([pack_section(section) for section in sections])


@dataclass(frozen=True, slots=True)
class Kind:
    """An input generator. If `sealed`, its payloads are sent with a valid checksum or encryption."""

    make: Callable[[Rng], bytes]
    sealed: bool


KINDS: dict[str, Kind] = {
    "raw bytes": Kind(raw, sealed=False),
    "damaged traffic, sealed": Kind(damaged, sealed=True),
    "nested values, sealed": Kind(nested, sealed=True),
    "shaped messages, sealed": Kind(shaped, sealed=True),
}
"""All generators, by name. In an encrypted cluster, only a sender with the key could send `sealed` inputs."""


def _number(rng: Rng, limit: int) -> int:
    return min(limit, rng.choice(EDGES) if rng.random() < 0.4 else rng.randrange(8))


def _node_id(rng: Rng) -> NodeId:
    return rng.choice(IDS)


def _register(rng: Rng) -> Register:
    match rng.randrange(3):
        case 0:
            address = Address(f"10.0.0.{rng.randrange(8)}", rng.choice((0, 7946, 65535)))
            return NodeRegister(
                _node_id(rng),
                _number(rng, MAX_COUNTER),
                Status(rng.randrange(4)),
                address,
                rng.choice(NAMES),
                rng.randrange(256),
                rng.choice((b"", b"\x01\x02")),
            )
        case 1:
            return GroupRegister(rng.choice(NAMES), _number(rng, MAX_COUNTER))
        case _:
            return MembershipRegister(
                rng.choice(NAMES),
                rng.choice(NAMES),
                _number(rng, MAX_COUNTER),
                _node_id(rng),
                _number(rng, MAX_COUNTER),
                rng.choice((None, b"", b"\xc0", b"\x81\x01", rng.randbytes(30))),
            )


def _packed(rng: Rng) -> list[bytes]:
    packed = [_register(rng).packed for _ in range(rng.randint(1, 3))]
    if rng.random() < 0.1:
        packed.append(rng.randbytes(12))
    return packed


def _hashes(rng: Rng) -> bytes:
    return rng.randbytes(8 * rng.randrange(12))


def _entries(rng: Rng) -> list[Entry]:
    scopes: tuple[Scope, ...] = (0, 1, *NAMES)
    return [
        Entry(
            rng.choice(scopes),
            _number(rng, MAX_COUNTER),
            rng.choice(EDGES),
            rng.randbytes(rng.choice((0, 1, 2, 300))),
        )
        for _ in range(rng.randint(1, 3))
    ]


def _digest(rng: Rng) -> int:
    return rng.choice(EDGES) if rng.random() < 0.5 else rng.getrandbits(64)


def _u32(rng: Rng) -> int:
    return _number(rng, 2**32 - 1)


def _node_ids(rng: Rng) -> list[NodeId]:
    return rng.sample(IDS, rng.randrange(3))


def _hosts(rng: Rng) -> list[bytes]:
    return [rng.choice([b"10.0.0.2", b"", rng.randbytes(8)]) for _ in range(rng.randrange(3))]


def _cursor(rng: Rng) -> bytes:
    return rng.choice((b"", _node_id(rng)))


def _tags(rng: Rng) -> bytes:
    return b"".join(rng.sample([ANY_JOB, EVERY_GROUP, *tags_of(NAMES[:1])], rng.randrange(3)))


def _absentee(rng: Rng) -> Absentee:
    """Half of the nodes are unknown to the target, because it adopts none that it sees alive."""
    return Absentee(
        node_id=rng.choice((_node_id(rng), NodeId(rng.randbytes(8)))),
        name=encode_name(rng.choice(NAMES)),
        address=rng.randbytes(rng.choice(ADDRESS_BYTES)),
        tags=_tags(rng),
        lost_for=_number(rng, MAX_COUNTER),
        outvoted_for=_number(rng, MAX_COUNTER),
        expires_in=_number(rng, MAX_COUNTER),
        knows_claims=rng.randrange(2),
        claims=[JobClaim(rng.randbytes(8), rng.randbytes(12)) for _ in range(rng.randrange(3))],
    )


def _absent(rng: Rng) -> Absent:
    return Absent(
        after=_cursor(rng),
        has_more=rng.randrange(2),
        absentees=[_absentee(rng) for _ in range(rng.randrange(3))],
        exited=_node_ids(rng),
        vouches_for=_tags(rng),
        live=_digest(rng),
        has_jobs=rng.randrange(2),
        is_waiting=rng.randrange(2),
        voters=_u32(rng),
        reached=_u32(rng),
        drain_timeout=_number(rng, MAX_COUNTER),
        doubt_timeout=_number(rng, MAX_COUNTER),
    )


def _accusations(rng: Rng) -> Accusations:
    return Accusations(
        [
            Accusation(_node_id(rng), _number(rng, MAX_COUNTER), _node_id(rng), rng.randrange(2))
            for _ in range(rng.randint(1, 3))
        ]
    )


def _repair(rng: Rng) -> Repair:
    registers = _packed(rng)
    ages = [_u32(rng) for _ in registers] if rng.random() < 0.7 else []
    return Repair(registers, ages if rng.random() < 0.9 else [*ages, 1])


def _mask(rng: Rng) -> Buckets:
    mask = rng.choice((0, 1, 2**64 - 1, rng.getrandbits(64)))
    return Buckets(mask, rng.randbytes(8 * (mask.bit_count() if rng.random() < 0.8 else 3)))


def _intervals(rng: Rng) -> list[Interval]:
    bounds = sorted(rng.getrandbits(64) for _ in range(2 * rng.randint(1, 3)))
    if rng.random() < 0.3:
        bounds = [0, 2**64 - 1]
    if rng.random() < 0.1:
        bounds.reverse()
    return [Interval(bounds[offset], bounds[offset + 1], _hashes(rng)) for offset in range(0, len(bounds), 2)]


def _slot(rng: Rng) -> int:
    return rng.choice((0, 0, 1, SLOTS - 1))


def _message(rng: Rng) -> bytes:
    return rng.choice((b"", b"\xc0", b"\x81\x01", rng.randbytes(rng.choice((30, MAX_MESSAGE)))))


def _ask(rng: Rng) -> Ask:
    group, topic = (encode_name(name) for name in rng.choices(NAMES, k=2))
    return Ask(_number(rng, MAX_COUNTER), _slot(rng), _u32(rng), group, topic, _message(rng))


def _answer(rng: Rng) -> Answer:
    # A node's first request has number 1 and slot 0.
    number, slot = (1, 0) if rng.random() < 0.6 else (_number(rng, MAX_COUNTER), _slot(rng))
    return Answer(number, slot, rng.randint(0, READY), _message(rng))


_SECTIONS: tuple[Callable[[Rng], Section], ...] = (
    lambda rng: Ping(
        _u32(rng),
        _digest(rng),
        _number(rng, MAX_COUNTER),
    ),
    lambda rng: Ack(_u32(rng), _digest(rng)),
    lambda rng: PingReq(_u32(rng), _node_id(rng)),
    lambda rng: Nack(_u32(rng)),
    lambda rng: NotMe(_u32(rng), _node_id(rng)),
    lambda rng: Rumours(_packed(rng)),
    _accusations,
    lambda rng: Acks(_digest(rng), _entries(rng)),
    lambda rng: AckRequest(_digest(rng), _entries(rng)),
    _mask,
    lambda rng: Hashes(_intervals(rng)),
    lambda rng: Want(_hashes(rng)),
    _repair,
    lambda rng: Cookie(_u32(rng), rng.randbytes(COOKIE_BYTES)),
    lambda rng: Proof(rng.choice((NO_COOKIE, rng.randbytes(COOKIE_BYTES)))),
    lambda rng: AskAddress(),
    lambda rng: YourAddress(rng.randbytes(rng.choice(ADDRESS_BYTES))),
    lambda rng: AskGone(),
    lambda rng: Joining(rng.randrange(8)),
    lambda rng: Gone(_u32(rng)),
    lambda rng: Busy([BusyReport(_node_id(rng), _number(rng, MAX_COUNTER), _number(rng, MAX_COUNTER))]),
    _ask,
    _answer,
    lambda rng: AskAbsent(_cursor(rng), rng.randrange(2), _node_ids(rng)),
    _absent,
    lambda rng: AskPadding(),
    lambda rng: FoundingState(
        rng.randrange(2), rng.randrange(2), rng.randrange(2), rng.randrange(2), _hosts(rng), rng.randrange(4)
    ),
    lambda rng: ForgetHosts(_hosts(rng)),
    lambda rng: Padding(rng.randbytes(rng.choice((0, 1, 200)))),
)


def _section(rng: Rng) -> Section:
    return rng.choice(_SECTIONS)(rng)


def _values(rng: Rng, max_count: int, depth: int) -> list[Any]:
    return [_value(rng, depth) for _ in range(rng.randrange(max_count + 1))]


def _value(rng: Rng, depth: int) -> Any:
    match rng.randrange(8):
        case 0:
            return rng.choice(EDGES)
        case 1:
            return rng.choice((None, True, False, -1, 1.5, float("nan")))
        case 2:
            return rng.randbytes(rng.choice((0, 7, 8, 16, 300)))
        case 3:
            return rng.choice(("", "text", "\udcff"))
        case 4:
            return _register(rng).packed
        case 5:
            return {1: _value(rng, depth - 1)} if depth else {}
        case 6:
            return rng.choice((msgpack.ExtType(1, b"x"), msgpack.Timestamp(1)))
        case _:
            return _values(rng, 4, depth - 1) if depth else []
