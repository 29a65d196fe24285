"""Checks the tables and byte examples in docs/internals/protocol.md and wire_examples.txt against the code.

Expected values are parsed from the document. An independent implementation of the specification also joins a
real node, without using the library's codec.
"""

import hashlib
import random
import re
import struct
from collections.abc import Callable, Iterator, Sequence
from dataclasses import fields
from pathlib import Path
from typing import Any, NamedTuple

import msgpack
import pytest

from gossipgroups.config import DATAGRAM_BYTES, PRESETS, Config
from gossipgroups.errors import BadPacket
from gossipgroups.protocol.anti_entropy import Reconciler
from gossipgroups.protocol.convergence.operations import Done
from gossipgroups.protocol.groups.digest import interval
from gossipgroups.protocol.groups.limits import MAX_GROUPS, MAX_MEMBERS, MAX_NODES, MAX_RECORDS
from gossipgroups.protocol.groups.replica import Replica
from gossipgroups.protocol.groups.rules import Create, Join
from gossipgroups.protocol.ids import MAX_NAME, Address, NodeId, Peer, unpack_address
from gossipgroups.protocol.node import Node
from gossipgroups.protocol.registers import (
    MAX_CAPABILITIES,
    GroupRegister,
    MembershipRegister,
    NodeRegister,
    Register,
    decode_register,
    hash_bytes,
)
from gossipgroups.protocol.status import Status
from gossipgroups.protocol.swim.order import phase, skip
from gossipgroups.protocol.swim.probe import ACTIONS, Do
from gossipgroups.protocol.swim.suspicion import Suspicion
from gossipgroups.protocol.versions import OLDEST_PROTOCOL, OLDEST_RELEASE, PROTOCOL
from gossipgroups.protocol.wire import messages
from gossipgroups.protocol.wire.codec import pack_payload, pack_section, unpack_payload
from gossipgroups.protocol.wire.header import unpack_header
from gossipgroups.protocol.wire.messages import CHECKS, KINDS, OUTCOMES, Buckets, Section
from gossipgroups.protocol.wire.outbox import Outbox
from gossipgroups.protocol.wire.seal import TAGGED_BYTES, TaggedSeal

DOCUMENT = (Path(__file__).parents[2] / "docs" / "internals/protocol.md").read_text("utf-8")
VECTORS = Path(__file__).with_name("wire_examples.txt").read_text("utf-8")
CLUSTER = "demo"
A, B = NodeId(b"\xa1" * 8), NodeId(b"\xb2" * 8)
AT_A, AT_B = Address("10.0.0.1", 7946), Address("10.0.0.2", 7946)
PEER_A, PEER_B = Peer(A, AT_A), Peer(B, AT_B)


# Parsing the document.


class Example(NamedTuple):
    """A fenced example: its type, title and annotated bytes."""

    what: str
    title: str
    lines: list[tuple[bytes, str]]

    @property
    def octets(self) -> bytes:
        return b"".join(octets for octets, _ in self.lines)

    @property
    def stated(self) -> list[tuple[str, str]]:
        """The (field, value) pairs in the annotations, in order."""
        return [
            (name, value)
            for _, annotation in self.lines
            for name, equals, value in [annotation.partition(" = ")]
            if equals
        ]


def _examples() -> dict[str, Example]:
    found: dict[str, Example] = {}
    text = DOCUMENT + VECTORS
    for what, body in re.findall(r"^```(datagram|section|register)\n(.*?)^```$", text, re.M | re.S):
        title, *lines = body.splitlines()
        parts = [re.split(r"\s{2,}", line, maxsplit=1) for line in lines]
        found[title.removeprefix("# ")] = Example(
            what,
            title.removeprefix("# "),
            [(bytes.fromhex(octets), annotation) for octets, annotation in parts],
        )
    return found


def _table(*head: str) -> list[list[str]]:
    """Return the rows of the only table with this header."""
    pattern = r"^\| *" + r" *\| *".join(map(re.escape, head)) + r" *\|\n\|[-:| ]+\|\n((?:\|.*\|\n)+)"
    bodies = re.findall(pattern, DOCUMENT, re.M)
    assert len(bodies) == 1, f"{len(bodies)} tables with the header {head}"
    return [[cell.strip() for cell in row.strip("|").split("|")] for row in bodies[0].splitlines()]


def _number(cell: str) -> float:
    return float(cell.replace(",", ""))


EXAMPLES = _examples()


# Byte examples.


def _text(value: bytes | str) -> str:
    return f'"{value.decode() if isinstance(value, bytes) else value}"'


def _hex_words(value: bytes) -> str:
    return " ".join(value[at : at + 8].hex() for at in range(0, len(value), 8)) or "none"


def _register_of(packed: bytes) -> Register:
    register = decode_register(packed)
    assert register is not None
    return register


def _hash(value: int) -> str:
    return f"{value:016x}"


def _scope(value: int | bytes | str) -> str:
    return ("cluster view", "all views")[value] if isinstance(value, int) else _text(value)


def _address(value: bytes | Address) -> str:
    return str(unpack_address(value) if isinstance(value, bytes) else value)


FORMATS: dict[str, Callable[[Any], str]] = {
    **dict.fromkeys(
        ("sender", "target", "node_id", "subject", "accuser"), lambda value: value.hex() or "anybody"
    ),
    **dict.fromkeys(("digest", "live", "first", "last", "mask"), _hash),
    **dict.fromkeys(("hashes", "digests", "cookie"), _hex_words),
    **dict.fromkeys(("name", "group", "member", "topic"), _text),
    "bits": lambda value: bin(int.from_bytes(value, "big")),
    **dict.fromkeys(("after", "vouches_for", "filler"), lambda value: value.hex() or "empty"),
    "scope": _scope,
    "address": _address,
    "status": lambda value: Status(value).name.lower(),
    "value": lambda value: value.hex(" "),
    "evidence": lambda value: ("silent", "refused")[value],
    "capabilities": lambda value: "none" if value is None else value.hex(" "),
}

REGISTER_FIELDS: dict[type, tuple[str, ...]] = {
    NodeRegister: ("node_id", "incarnation", "status", "address", "name", "protocols", "key_ids"),
    GroupRegister: ("group", "epoch"),
    MembershipRegister: ("group", "member", "clock", "node_id", "epoch", "capabilities"),
}

REGISTER_KINDS = {shape.__name__: shape.KIND for shape in (NodeRegister, GroupRegister, MembershipRegister)}


def _format(name: str, value: Any, section: str = "") -> str:
    if (section, name) == ("answer", "status"):
        return OUTCOMES[value]
    return FORMATS.get(name, str)(value)


def _of_register(packed: bytes) -> Iterator[tuple[str, str]]:
    register = _register_of(packed)
    for name in REGISTER_FIELDS[type(register)]:
        if name != "key_ids" or getattr(register, name):
            yield name, _format(name, getattr(register, name))


def _of_section(section: tuple[Any, ...]) -> Iterator[tuple[str, str]]:
    for name, value in section._asdict().items():  # type: ignore[attr-defined]
        if name == "registers":
            for packed in value:
                yield from _of_register(packed)
        elif isinstance(value, list):
            for item in value:
                yield from _of_section(item) if isinstance(item, tuple) else [(name, _format(name, item))]
        else:
            yield name, _format(name, value, type(section).__name__.lower())


def _decoded(example: Example) -> list[tuple[str, str]]:
    """Decode an example into fields, checking that it re-encodes to the same bytes."""
    octets = example.octets
    if example.what == "register":
        assert _register_of(octets).packed == octets
        return list(_of_register(octets))
    payload = b"\x91" + octets if example.what == "section" else TaggedSeal(CLUSTER).open(octets)[1]
    sections = unpack_payload(payload)
    assert pack_payload([pack_section(item) for item in sections]) == payload
    return [item for section in sections for item in _of_section(section)]


@pytest.mark.parametrize("title", EXAMPLES)
def test_example_decodes_to_annotated_fields(title: str) -> None:
    assert EXAMPLES[title].stated == _decoded(EXAMPLES[title])


@pytest.mark.parametrize("title", EXAMPLES)
def test_field_annotations_match_their_bytes(title: str) -> None:
    for octets, annotation in EXAMPLES[title].lines:
        name, equals, value = annotation.partition(" = ")
        if equals:
            assert _format(name, msgpack.unpackb(octets), title) == value


@pytest.mark.parametrize("title", EXAMPLES)
def test_array_header_annotations_match_their_bytes(title: str) -> None:
    names = {shape.__name__: kind for shape, kind in KINDS.items()}
    names |= {
        f"{name.removesuffix('Register').lower()} register": kind for name, kind in REGISTER_KINDS.items()
    }
    for octets, annotation in EXAMPLES[title].lines:
        if head := re.fullmatch(r"array of (\d+): ([\w ]+), kind (\d+)", annotation):
            size, name, kind = head.groups()
            assert octets == bytes((0x90 | int(size), int(kind)))
            assert names[name] == int(kind)
        elif counted := re.fullmatch(r"(?:\w+: )?list of (\d+)", annotation):
            assert octets == bytes((0x90 | int(counted[1]),))


def test_every_kind_of_section_and_register_has_an_example() -> None:
    seen: set[type] = set()
    for example in EXAMPLES.values():
        if example.what == "register":
            seen.add(type(_register_of(example.octets)))
        else:
            octets = example.octets
            payload = octets[TAGGED_BYTES:] if example.what == "datagram" else b"\x91" + octets
            seen |= {type(section) for section in unpack_payload(payload)}
    assert seen == {*KINDS, *REGISTER_FIELDS}


@pytest.mark.parametrize(
    ("register", "stated"),
    [(title, example) for title, example in EXAMPLES.items() if example.what == "register"],
)
def test_example_register_hash_matches_table(register: str, stated: Example) -> None:
    ((_, size, key, bucket),) = [
        row for row in _table("register", "bytes", "hash", "bucket") if row[0] == register
    ]
    value = _register_of(stated.octets).hash
    assert (int(size), key.strip("`"), int(bucket)) == (len(stated.octets), _hash(value), value >> 58)
    assert interval(int(bucket))[0] <= value <= interval(int(bucket))[1]


# The tables.


def _limits() -> dict[str, list[int]]:
    """Return the documented size limits by field type."""
    return {
        name: [int(_number(cell)) for cell in re.findall(r"(?:at most|1 to) ([\d,]+)", meaning)]
        for names, meaning in _table("type", "definition")
        for name in names.split(", ")
    }


def _all_samples() -> dict[str, tuple[list[Any], list[Any]]]:
    """Return valid and invalid boundary values for each primitive field type."""
    limits = _limits()
    hashes, digests = limits["hashes"]
    (bits,), (name,), (items, register) = limits["bits"], limits["scope"], limits["[x]"]
    return {
        "u32": ([0, 2**32 - 1], [-1, 2**32, True, None, b""]),
        "u48": ([0, 2**48 - 1], [-1, 2**48, 1.0]),
        "u64": ([0, 2**64 - 1], [-1, None]),
        "slot": ([0, 63], [-1, 64]),
        "status": ([0, 7], [-1, 8]),
        "name": ([b"", bytes(255)], [bytes(256), 0]),
        "value": ([b"", bytes(1024)], [bytes(1025), 0]),
        "filler": ([b"", bytes(limits["filler"][0])], [bytes(limits["filler"][0] + 1), 0]),
        "flag": ([0, 1], [2, True]),
        "id": ([bytes(8)], [b"", bytes(7), bytes(9), 1]),
        "cookie": ([bytes(8)], [b"", bytes(7), bytes(9), 1]),
        "address": ([bytes(6), bytes(18)], [b"", bytes(7), bytes(16), 1]),
        "hashes": ([b"", bytes(hashes)], [bytes(7), bytes(hashes + 8)]),
        "digests": ([b"", bytes(digests)], [bytes(9), bytes(digests + 8)]),
        "bits": ([b"", bytes(bits)], [bytes(bits + 1), 0]),
        "scope": ([0, 1, b"g", b"g" * name], [2, b"", b"g" * (name + 1), False]),
        "[register]": (
            [[], [b""] * items, [bytes(register)]],
            [[b""] * (items + 1), [bytes(register + 1)], b""],
        ),
        "time": ([0, 2**48 - 1], [-1, 2**48, None]),
        "cursor": ([b"", bytes(8)], [bytes(7), bytes(9), 0]),
        "tags": ([b"", bytes(limits["tags"][0])], [bytes(3), bytes(limits["tags"][0] + 4)]),
        "[id]": ([[], [bytes(8)] * items], [[bytes(8)] * (items + 1), [b""]]),
        "[name]": ([[], [b""] * items, [bytes(255)]], [[b""] * (items + 1), [bytes(256)], b""]),
        "[u32]": ([[], [0] * items], [[0] * (items + 1), [-1]]),
    }


SAMPLES = _all_samples()


def _fields(cell: str) -> list[tuple[str, str]]:
    return re.findall(r"`(\w+)` ([^,]+)", cell)


def _items() -> dict[str, list[tuple[str, str]]]:
    return {item.strip("`"): _fields(cell) for item, cell in _table("item", "fields in order")}


def _samples(kind: str) -> tuple[list[Any], list[Any]]:
    if kind in SAMPLES:
        return SAMPLES[kind]
    parts = [_samples(field)[0] for _, field in _items()[kind.strip("[]")]]
    good = [part[0] for part in parts]
    bad = [[*good[:-1]], [*good, 0]]
    for index, (_, field) in enumerate(_items()[kind.strip("[]")]):
        bad += [[*good[:index], wrong, *good[index + 1 :]] for wrong in _samples(field)[1]]
    items = _limits()["[x]"][0]
    return [[], [good] * items], [[good] * (items + 1), *([field] for field in bad)]


def test_section_table_matches_grammar() -> None:
    rows = _table("kind", "section", "fields in order")
    assert {int(kind): name.strip("`") for kind, name, _ in rows} == {
        number: shape.__name__ for shape, number in KINDS.items()
    }
    for kind, name, cell in rows:
        stated = _fields(cell)
        assert [field for field, _ in stated] == list(getattr(messages, name.strip("`"))._fields)
        good = [_samples(field)[0][-1] for _, field in stated]
        check = CHECKS[int(kind)]
        check(good)
        for wrong in ([*good, 0], *([good[:-1]] if good else [])):
            with pytest.raises(BadPacket):
                check(wrong)
        for index, (_, field) in enumerate(stated):
            accepted, refused = _samples(field)
            for value in accepted:
                check([*good[:index], value, *good[index + 1 :]])
            for value in refused:
                with pytest.raises(BadPacket):
                    check([*good[:index], value, *good[index + 1 :]])


def test_item_table_matches_code() -> None:
    for name, stated in _items().items():
        assert [field for field, _ in stated] == list(getattr(messages, name)._fields)


def test_every_section_documents_receiver_action() -> None:
    assert [row[0].strip("`") for row in _table("section", "receiver action")] == [
        shape.__name__ for shape in KINDS
    ]


def test_register_table_matches_code() -> None:
    rows = _table("register", "kind", "key", "order", "fields in order")
    stated = {name: (int(kind), [field for field, _ in _fields(cell)]) for name, kind, _, _, cell in rows}
    assert stated == {
        shape.__name__.removesuffix("Register").lower(): (shape.KIND, list(names))  # type: ignore[attr-defined]
        for shape, names in REGISTER_FIELDS.items()
    }


def test_limits_table_matches_code() -> None:
    assert {name: _number(value) for name, value in _table("quantity", "maximum")} == {
        "datagram bytes": DATAGRAM_BYTES,
        "sections per datagram": messages.MAX_SECTIONS,
        "items per section": messages.MAX_ENTRIES,
        "name bytes": MAX_NAME,
        "capabilities bytes": MAX_CAPABILITIES,
        "live nodes (bitmap size)": messages.MAX_LIVE,
        "node registers": MAX_NODES,
        "group registers": MAX_GROUPS,
        "membership records per group": MAX_MEMBERS,
        "membership records in total": MAX_RECORDS,
    }


def test_every_field_named_in_the_text_exists() -> None:
    prose = re.sub(r"^```.*?^```$|`\w+/[\w/.]*`", "", DOCUMENT, flags=re.M | re.S)  # no code or paths
    named = set(re.findall(r"(?<![.\w])[a-z]+(?:_[a-z]+)+\b", prose))  # no modules
    known = {field.name for field in fields(Config)} | {"digest_size", "join_timeout"}
    known |= {*messages.Absent._fields, *messages.Absentee._fields, *messages.JobClaim._fields}
    known |= {*messages.FoundingState._fields}
    known |= {"max_moves", "min_members"}  # options of a job
    known |= {name for names in REGISTER_FIELDS.values() for name in names}
    assert {"probe_period", "settle_retry", "forget_after"} <= named <= known


def test_suspicion_table_matches_code() -> None:
    for preset, nodes, *stated in _table("preset", "n", "1 accuser", "2", "3", "4"):
        computed = []
        for accusers in range(1, 5):
            suspicion = Suspicion(0, PRESETS[preset.strip("`")](), 0.0)
            for accuser in range(accusers):
                suspicion.confirm(NodeId(bytes([accuser] * 8)), messages.SILENT, 0.0)
            computed.append(f"{suspicion.deadline(int(nodes), int(nodes) - 2):.1f}")
        assert stated == computed, (preset, nodes)


def test_probe_purpose_table_matches_code() -> None:
    actions = {
        "nothing": Do.NOTHING,
        "report it alive": Do.ANSWER,
        "discard the report": Do.DROP_DEATH,
        "accept the report, without relays": Do.ACCEPT_DEATH,
        "restart its timeout": Do.EXTEND,
        "accuse": Do.ACCUSE,
        "accuse if a relay nacked": Do.ACCUSE_IF_NACKED,
        "accuse, and stop waiting": Do.ACCUSE_AND_END,
        "as on a timeout": Do.TIME_OUT,
    }
    rows = _table("purpose", "target", "ack", "timeout", "closed port")
    assert {name.strip("`"): tuple(actions[cell] for cell in cells) for name, _, *cells in rows} == {
        purpose.name: row for purpose, row in ACTIONS.items()
    }


def test_version_table_has_the_supported_versions() -> None:
    releases = {int(version): release for version, release in _table("version", "release")}
    assert list(releases) == [OLDEST_PROTOCOL, PROTOCOL]
    assert releases[OLDEST_PROTOCOL] == OLDEST_RELEASE


def test_probe_order_table_matches_code() -> None:
    for nodes, *stated in _table("n", *(f"r = {round_}" for round_ in range(8))):
        assert [int(cell) for cell in stated] == [skip(round_, int(nodes)) for round_ in range(8)]
    ((target, moment),) = _table("target", "phase")
    assert f"{phase(NodeId(bytes.fromhex(target.strip('`'))))}".startswith(moment)


def test_size_table_matches_code() -> None:
    full, node = 2**64 - 1, NodeRegister(A, 0, Status.ALIVE, AT_A, "host-1")
    group = EXAMPLES["group register"].octets
    record = EXAMPLES["membership register"].octets
    entry = messages.Entry(messages.ROOT, 300, full, bytes(16))
    ping, ack = messages.Ping(2**31, full, 2**20), messages.Ack(2**31, full)
    accusation = messages.Accusation(A, 1, B, messages.SILENT)
    sizes: dict[str, list[Section]] = {
        "ping": [ping],
        "ack": [ack],
        "ping-req": [messages.PingReq(2**31, B)],
        "nack": [messages.Nack(2**31)],
        "not-me": [messages.NotMe(2**31, B)],
        "wildcard ping": [messages.Proof(messages.NO_COOKIE), ping],
        "cookie": [messages.Cookie(2**31, bytes(8))],
        "greeting of a joining node": [
            messages.Proof(bytes(8)),
            ping,
            Buckets(1, bytes(8)),
            messages.Rumours([node.packed]),
        ],
        "ping with one membership record": [ping, messages.Rumours([record])],
        "group and membership record, as rumours": [messages.Rumours([group, record])],
        "one accusation": [messages.Accusations([accusation])],
        "acks, cluster view, 128 nodes": [messages.Acks(full, [entry])],
        "acks, cluster view and group, 128 nodes": [
            messages.Acks(full, [entry, messages.Entry("workers", 300, full, bytes(16))])
        ],
        "buckets, all 64 in use": [Buckets(full, bytes(512))],
    }
    rows = _table("datagram", "bytes")
    assert {name: int(size) for name, size in rows} == {
        name: TAGGED_BYTES + len(pack_payload([pack_section(section) for section in sections]))
        for name, sections in sizes.items()
    }


# Replaying the examples through the real components.


def _replica(*titles: str) -> Replica:
    replica = Replica()
    for title in titles:
        replica.merge(_register_of(EXAMPLES[title].octets))
    return replica


def test_example_digests_match_example_registers() -> None:
    both = _replica("node register of A", "node register of B")
    for title in ("ping", "ack"):
        assert dict(EXAMPLES[title].stated)["digest"] == _hash(both.digest)
    entries = dict(EXAMPLES["acks, cluster view"].stated)
    assert entries["digest"] == _hash(_register_of(EXAMPLES["group register"].octets).hash)
    assert entries["live"] == _hash(_blake(A) ^ _blake(B))


def test_repair_example_matches_real_exchange() -> None:
    nodes = ("node register of A", "node register of B")
    outboxes = {node_id: Outbox(node_id, TaggedSeal(CLUSTER)) for node_id in (A, B)}
    initiator, responder = (
        Reconciler(
            _replica(*nodes, own),
            outboxes[node_id],
            Config(),
            lambda _: 0,
            lambda _: 0.0,
            random.Random(1),
            0.0,
        )
        for node_id, own in ((A, "group register"), (B, "membership register"))
    )

    def sent(by: NodeId, to: Peer) -> list[Section]:
        ((datagram, address),) = outboxes[by].drain(lambda room: [], lambda peer: b"")
        header, payload = TaggedSeal(CLUSTER).open(datagram)
        assert (unpack_header(header).receiver, address) == to
        return unpack_payload(payload)

    def packed(sections: Sequence[Section]) -> bytes:
        return b"".join(map(pack_section, sections))

    assert initiator.start(PEER_B, 0.0)
    (buckets,) = sent(A, PEER_B)
    assert packed([buckets]) == EXAMPLES["1. A → B: buckets"].octets
    responder.on_buckets(PEER_A, buckets)  # type: ignore[arg-type]
    responder.flush(0.0)
    (hashes,) = sent(B, PEER_A)
    assert packed([hashes]) == EXAMPLES["2. B → A: hashes"].octets
    initiator.on_hashes(PEER_B, hashes)  # type: ignore[arg-type]
    initiator.flush(0.0)
    repair, want = sent(A, PEER_B)
    assert packed([repair]) == EXAMPLES["3. A → B: repair"].octets
    assert packed([want]) == EXAMPLES["4. A → B: want"].octets
    responder.on_want(PEER_A, want, 0.0)  # type: ignore[arg-type]
    assert packed(sent(B, PEER_A)) == EXAMPLES["5. B → A: repair"].octets


# An independent implementation of the specification, using only struct, hashlib and msgpack's decoder.


def _uint(value: int) -> bytes:
    for limit, head in ((0x80, ""), (0x100, "cc"), (0x10000, "cd"), (0x100000000, "ce")):
        if value < limit:
            return bytes.fromhex(head) + value.to_bytes(max(1, (limit - 1).bit_length() // 8), "big")
    return b"\xcf" + struct.pack(">Q", value)


def _bin(value: bytes) -> bytes:
    return (
        struct.pack(">BB", 0xC4, len(value)) if len(value) < 256 else struct.pack(">BH", 0xC5, len(value))
    ) + value


def _array(*items: bytes) -> bytes:
    head = bytes([0x90 | len(items)]) if len(items) < 16 else struct.pack(">BH", 0xDC, len(items))
    return head + b"".join(items)


def _blake(data: bytes) -> int:
    return int(struct.unpack(">Q", hashlib.blake2b(data, digest_size=8).digest())[0])


class ReferenceNode:
    """A minimal node that joins, acks pings and merges received registers."""

    def __init__(self, node_id: bytes, name: bytes, address: bytes, version: int = PROTOCOL) -> None:
        self.node_id = node_id
        self.own = _array(
            _uint(0), _bin(node_id), _uint(0), _uint(0), _bin(address), _bin(name), _uint(version)
        )
        self.stored: dict[tuple[Any, ...], tuple[tuple[Any, ...], bytes]] = {}
        self.learn(self.own)
        self.number = 0
        self.peer = bytes(8)
        self._key = hashlib.blake2b(CLUSTER.encode(), digest_size=32, person=b"gossipgroups").digest()

    def learn(self, packed: bytes) -> None:
        values = msgpack.unpackb(packed)
        kind = values[0]
        key = {0: values[:2], 1: values[:2], 2: values[:3]}[kind]
        order = {0: values[2:4], 1: values[2:3], 2: values[5:6] + values[3:5]}[kind]
        rank = (*order, packed)
        if tuple(key) not in self.stored or self.stored[tuple(key)][0] < rank:
            self.stored[tuple(key)] = (rank, packed)

    def registers(self, kind: int) -> list[bytes]:
        return [packed for key, (_, packed) in self.stored.items() if key[0] == kind]

    def live(self) -> list[bytes]:
        return sorted(key[1] for key, (rank, _) in self.stored.items() if key[0] == 0 and rank[1] < 2)

    @property
    def digest(self) -> int:
        total = 0
        for _, packed in self.stored.values():
            total ^= _blake(packed)
        return total

    def scopes(self) -> dict[int | bytes, int]:
        """Return each scope's digest by wire id, assuming that no member has left."""
        root = 0
        for packed in self.registers(1):
            root ^= _blake(packed) if msgpack.unpackb(packed)[2] % 2 else 0
        found: dict[int | bytes, int] = {0: root}
        for packed in self.registers(2):
            group = msgpack.unpackb(packed)[1]
            found[group] = found.get(group, 0) ^ _blake(packed)
        return found

    def datagram(self, to: bytes, *sections: bytes) -> bytes:
        self.number += 1
        content = self.node_id + to + struct.pack(">HI", 0, self.number) + _array(*sections)
        return b"\x01" + hashlib.blake2b(content, digest_size=8, key=self._key).digest() + content

    def receive(self, datagram: bytes) -> list[Any]:
        content = datagram[9:]
        assert datagram[:1] == b"\x01"
        assert datagram[1:9] == hashlib.blake2b(content, digest_size=8, key=self._key).digest()
        assert content[8:16] == self.node_id
        self.peer = content[:8]
        sections: list[Any] = msgpack.unpackb(content[22:])
        for kind, *body in sections:
            for packed in body[0] if kind in (6, 13) else ():
                self.learn(packed)
        return sections

    def ping(self, number: int) -> bytes:
        return _array(_uint(1), _uint(number), _uint(self.digest), _uint(0))

    def contact(self, number: int) -> bytes:
        return self.datagram(bytes(8), _array(_uint(15), _bin(bytes(8))), self.ping(number))

    def greeting(self, number: int, cookie: bytes) -> bytes:
        own = _blake(self.own)
        buckets = _array(_uint(10), _uint(1 << (own >> 58)), _bin(struct.pack(">Q", own)))
        proof, rumour = _array(_uint(15), _bin(cookie)), _array(_uint(6), _array(_bin(self.own)))
        return self.datagram(self.peer, proof, self.ping(number), buckets, rumour)

    def join(self, node: Node, now: float) -> list[bytes]:
        """Complete the cookie handshake and return the replies to the greeting."""
        contact = self.contact(8)
        (answer,) = _exchange(node, contact, now)
        ((kind, number, cookie),) = self.receive(answer)
        assert (kind, number, len(answer) <= len(contact)) == (14, 8, True)
        return _exchange(node, self.greeting(9, cookie), now)

    def reply(self, datagram: bytes) -> bytes | None:
        """Return a datagram that acks pings and acknowledges matching views, if there are any."""
        sections = []
        for kind, *body in self.receive(datagram):
            if kind == 1:
                sections.append(_array(_uint(2), _uint(body[0]), _uint(self.digest)))
            elif kind in (8, 9):
                live, entries = body
                total = 0
                for node_id in self.live():
                    total ^= _blake(node_id)
                own_bit = 1 << self.live().index(self.node_id)
                mine = [
                    _array(
                        _bin(scope) if isinstance(scope, bytes) else _uint(scope),
                        _uint(stamp),
                        _uint(digest),
                        _bin((int.from_bytes(bits, "big") | own_bit).to_bytes(1, "big")),
                    )
                    for scope, stamp, digest, bits in entries
                    if live == total and self.scopes().get(scope) == digest
                ]
                if mine:
                    sections.append(_array(_uint(8), _uint(live), _array(*mine)))
        return self.datagram(self.peer, *sections) if sections else None


def _node() -> Node:
    return Node(
        name="host-1",
        address=AT_A,
        seal=TaggedSeal(CLUSTER),
        config=Config(),
        random=random.Random(5),
        now=0.0,
    )


def _exchange(node: Node, datagram: bytes, now: float) -> list[bytes]:
    """Deliver a datagram from B and return the node's replies."""
    node.receive(datagram, AT_B, now)
    node.tick(now)
    assert not node.stats.refused
    return [sent for sent, address in node.datagrams(now) if address == AT_B]


def test_reference_ping_matches_example() -> None:
    address = bytes([10, 0, 0, 1]) + struct.pack(">H", 7946)
    reference = ReferenceNode(A, b"host-1", address, version=29)  # test vectors do not change with a release
    assert reference.own == EXAMPLES["node register of A"].octets
    reference.learn(EXAMPLES["node register of B"].octets)
    reference.number = 299
    section = _array(_uint(1), _uint(7), _uint(reference.digest), _uint(256))
    assert reference.datagram(B, section) == EXAMPLES["ping"].octets


def test_node_replies_to_reference_ping() -> None:
    node = _node()
    reference = ReferenceNode(B, b"host-2", bytes([10, 0, 0, 2]) + struct.pack(">H", 7946))
    reference.join(node, 0.5)
    (answer,) = _exchange(node, reference.datagram(node.node_id, reference.ping(77)), 1.0)
    assert [2, 77, node.state.replica.digest] in reference.receive(answer)
    assert node.receive(reference.datagram(b"somebody", reference.ping(78)), AT_B, 2.0) == "for another"
    ((answer, _),) = node.datagrams(2.0)
    assert [5, 78, b"somebody"] in reference.receive(answer)


def test_reference_node_joins() -> None:
    node = _node()
    node.submit(Create("workers"), 0.5)
    node.tick(0.5)
    reference = ReferenceNode(B, b"host-2", bytes([10, 0, 0, 2]) + struct.pack(">H", 7946))
    for answer in reference.join(node, 1.0):
        sections = reference.receive(answer)
    assert [2, 9, node.state.replica.digest] in sections
    assert reference.digest == node.state.replica.digest
    assert reference.live() == sorted([node.node_id, B]) == node.state.live.ids


def test_change_converges_with_reference_node() -> None:
    node = _node()
    reference = ReferenceNode(B, b"host-2", bytes([10, 0, 0, 2]) + struct.pack(">H", 7946))
    waiting = reference.join(node, 1.0)
    node.submit(Join("workers", "host-1", b"\xc0", create=True), 1.5)
    node.tick(1.5)
    waiting += [datagram for datagram, _ in node.datagrams(1.5)]
    outcomes = []
    for turn in range(20):
        answers = [answer for datagram in waiting if (answer := reference.reply(datagram))]
        waiting = [sent for answer in answers for sent in _exchange(node, answer, 1.6 + turn / 10)]
        node.tick(1.6 + turn / 10)
        waiting += [datagram for datagram, _ in node.datagrams(1.6 + turn / 10)]
        outcomes += [outcome for outcome in node.outcomes() if isinstance(outcome, Done)]
        if outcomes:
            break
    assert outcomes == [Done(1, True)]


def test_documented_hash_matches_code() -> None:
    assert hash_bytes(EXAMPLES["group register"].octets) == _blake(EXAMPLES["group register"].octets)
