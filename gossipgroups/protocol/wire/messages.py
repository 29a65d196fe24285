"""The sections of a datagram: all messages of the protocol, with their fields in wire order.

The fields of a section are checked when it is decoded. So handlers may rely on types, ranges and lengths, but
on nothing else. `CHECKS` has all of these checks, and `docs/internals/protocol.md` describes them.

    failure detection   A --Ping--> B --Ack--> A
                        A --PingReq--> C --Ping--> B --Ack--> C --Ack (A's number)--> A, or C --Nack--> A
                        A --Ping to another id--> B --NotMe--> A
    introduction        A --Ping to anybody--> B --Cookie--> A --Proof, Ping--> B --Ack--> A
    for users           A --AskAddress--> B --YourAddress--> A;  A --AskGone--> B --Gone, Repair--> A
    rumours             Rumours, Accusations: in datagrams to live nodes, as far as they fit
    settling            A --Settling--> B;  A --AskSettling--> B --Settling--> A
    repair              A --Buckets--> B --Hashes--> A --Want, Repair--> B --Repair--> A
"""

from __future__ import annotations

from collections.abc import Callable
from operator import call
from typing import Any, NamedTuple

from gossipgroups.errors import BadPacket
from gossipgroups.protocol.ids import MAX_NAME, NODE_ID_BYTES, NodeId, decode_name, encode_name
from gossipgroups.protocol.registers import MAX_COUNTER

MAX_LIVE = 8 * 1024
"""Live nodes that the bitmap of a settling entry has room for: 1,024 bytes."""
MAX_GONE = 256
"""Nodes in the answers to `AskGone`: those that were lost last."""
MAX_SECTIONS = 24
MAX_ENTRIES = 64
"""Items in one section. More would hardly fit a datagram of 1,400 bytes."""

ADDRESS_BYTES = 6, 18
"""Bytes of a packed address: IPv4, IPv6."""
COOKIE_BYTES = 8
NO_COOKIE = bytes(COOKIE_BYTES)
"""Sent by a node that has no cookie yet. It makes the datagram as large as the answer, which may not be
larger."""

SILENT, REFUSED = 0, 1
"""The evidence of an accuser: there was no answer, or the kernel has reported that the port is closed."""

ROOT, WHOLE = 0, 1
"""The scopes that settle besides the groups: the live set with all groups that exist, and everything at
once."""
Scope = int | str
"""`ROOT`, `WHOLE`, or a group's name."""


class Ping(NamedTuple):
    """Asks for an ack. `clock` is the sender's probe clock in 1/256 periods, `digest` that of its replica."""

    number: int
    digest: int
    clock: int


class Ack(NamedTuple):
    """Answers the ping with this number."""

    number: int
    digest: int


class PingReq(NamedTuple):
    """Asks the receiver to ping `target`, at the address that the receiver holds."""

    number: int
    target: NodeId


class Nack(NamedTuple):
    """Tells a node that has sent a `PingReq` that there is no ack yet (Lifeguard, section IV.A)."""

    number: int


class NotMe(NamedTuple):
    """Tells that the ping with this number was for `target`, but has reached another node, the sender."""

    number: int
    target: NodeId


class Rumours(NamedTuple):
    """Encoded registers."""

    registers: list[bytes]


class Accusation(NamedTuple):
    """`accuser` has probed `subject` at this incarnation without success."""

    subject: NodeId
    incarnation: int
    accuser: NodeId
    evidence: int


class Accusations(NamedTuple):
    """Which nodes suspect which, and on what evidence."""

    accusations: list[Accusation]


class Entry(NamedTuple):
    """What a node knows of one scope. `bits` over the sorted live ids says which nodes have held `digest`."""

    scope: Scope
    stamp: int
    digest: int
    bits: bytes


class Settling(NamedTuple):
    """Tells which nodes hold which view. `live` is the digest of the live set that the bits are about."""

    live: int
    entries: list[Entry]


class AskSettling(NamedTuple):
    """The same as `Settling`. It also asks what the receiver knows."""

    live: int
    entries: list[Entry]


class Buckets(NamedTuple):
    """The digests of the sender's buckets that are not empty: a mask, and 8 bytes for each of its bits."""

    mask: int
    digests: bytes


class Interval(NamedTuple):
    """The sender holds exactly these hashes (8 bytes each) from `first` to `last`."""

    first: int
    last: int
    hashes: bytes


class Hashes(NamedTuple):
    """The hashes that the sender holds in the intervals that differ."""

    intervals: list[Interval]


class Want(NamedTuple):
    """Asks for the registers with these hashes (8 bytes each)."""

    hashes: bytes


class Repair(NamedTuple):
    """Registers that the receiver lacks. `ages`: for how many seconds each was a tombstone, or empty."""

    registers: list[bytes]
    ages: list[int]


class Cookie(NamedTuple):
    """Asks the receiver to prove its address: it must send this back. `number` is that of its ping, or 0."""

    number: int
    cookie: bytes


class Proof(NamedTuple):
    """Returns the cookie that the receiver has sent, or has `NO_COOKIE`."""

    cookie: bytes


class AskAddress(NamedTuple):
    """Asks at which address the receiver sees the sender."""


class YourAddress(NamedTuple):
    """Answers that, with the address in its packed form."""

    address: bytes


class AskGone(NamedTuple):
    """Asks which nodes are gone."""


class Gone(NamedTuple):
    """Answers that, with how many nodes are dead or have left. `Repair`s follow, with the last `MAX_GONE`."""

    nodes: int


class Joining(NamedTuple):
    """Marks the acks in its datagram as those of a node that still lacks the state. See `startup.py`."""

    hops: int


Section = (
    Ping
    | Ack
    | PingReq
    | Nack
    | NotMe
    | Rumours
    | Accusations
    | Settling
    | AskSettling
    | Buckets
    | Hashes
    | Want
    | Repair
    | Cookie
    | Proof
    | AskAddress
    | YourAddress
    | AskGone
    | Gone
    | Joining
)

Check = Callable[[Any], Any]


_make = tuple.__new__
"""Makes a named tuple of checked values, at half the cost of its constructor."""


def _integer(limit: int) -> Check:
    def check(value: Any) -> int:
        if type(value) is not int or not 0 <= value <= limit:
            raise BadPacket("integer")
        return value

    return check


def _octets(*lengths: int, limit: int = -1, unit: int = 1) -> Check:
    def check(value: Any) -> bytes:
        if type(value) is not bytes:
            raise BadPacket("bytes")
        size = len(value)
        if size not in lengths and (size > limit or size % unit):
            raise BadPacket("length")
        return value

    return check


def _items(item: Check) -> Check:
    def check(value: Any) -> list[Any]:
        if type(value) is not list or len(value) > MAX_ENTRIES:
            raise BadPacket("list")
        return list(map(item, value))

    return check


def _tuple(shape: Any, *checks: Check) -> Check:
    size = len(checks)

    def check(value: Any) -> Any:
        if type(value) is not list or len(value) != size:
            raise BadPacket("fields")
        return _make(shape, map(call, checks, value))

    return check


def _scope(value: Any) -> Scope:
    if type(value) is bytes and 1 <= len(value) <= MAX_NAME:
        return decode_name(value)
    if value is ROOT or value is WHOLE:
        return int(value)
    raise BadPacket("scope")


_u32 = _integer(2**32 - 1)
_u64 = _integer(2**64 - 1)
_counter = _integer(MAX_COUNTER)
_node = _octets(NODE_ID_BYTES)
_register = _octets(limit=1200)
_cookie = _octets(COOKIE_BYTES)
_entry = _tuple(Entry, _scope, _counter, _u64, _octets(limit=MAX_LIVE // 8))
_accusation = _tuple(Accusation, _node, _counter, _node, _integer(REFUSED))
_interval = _tuple(Interval, _u64, _u64, _octets(limit=1200, unit=8))

_GRAMMAR: tuple[tuple[Any, ...], ...] = (
    (Ping, _u32, _u64, _counter),
    (Ack, _u32, _u64),
    (PingReq, _u32, _node),
    (Nack, _u32),
    (NotMe, _u32, _node),
    (Rumours, _items(_register)),
    (Accusations, _items(_accusation)),
    (Settling, _u64, _items(_entry)),
    (AskSettling, _u64, _items(_entry)),
    (Buckets, _u64, _octets(limit=512, unit=8)),
    (Hashes, _items(_interval)),
    (Want, _octets(limit=1200, unit=8)),
    (Repair, _items(_register), _items(_u32)),
    (Cookie, _u32, _cookie),
    (Proof, _cookie),
    (AskAddress,),
    (YourAddress, _octets(*ADDRESS_BYTES)),
    (AskGone,),
    (Gone, _u32),
    (Joining, _u32),
)
"""The sections with the checks of their fields. The place of a section, from 1, is its kind: add new ones at
the end."""

CHECKS: dict[int, Check] = {kind: _tuple(*row) for kind, row in enumerate(_GRAMMAR, 1)}
"""For each kind, the check that turns untrusted fields into a section."""
KINDS: dict[type[Any], int] = {row[0]: kind for kind, row in enumerate(_GRAMMAR, 1)}


def entry_fields(entry: Entry) -> tuple[Any, ...]:
    """The fields of an entry, with the name of a group as bytes."""
    scope = entry.scope
    return (encode_name(scope) if isinstance(scope, str) else scope, *entry[1:])
