"""Encodes and decodes datagram payloads, which are msgpack arrays of sections.

Decoding checks types and sizes, and rejects extension types and non-canonical encodings. It raises only
`BadPacket`. Unknown section kinds are skipped for forward compatibility.
"""

from collections.abc import Iterable, Sequence

import msgpack

from gossipgroups.config import DATAGRAM_BYTES
from gossipgroups.errors import BadPacket
from gossipgroups.protocol.ids import encode_name
from gossipgroups.protocol.packing import pack, pack_array_header
from gossipgroups.protocol.wire.messages import (
    CHECKS,
    KINDS,
    MAX_ENTRIES,
    MAX_SECTIONS,
    AckRequest,
    Acks,
    Entry,
    Rumours,
    Section,
    entry_fields,
)

MAX_PAYLOAD = DATAGRAM_BYTES
ARRAY_BYTES = 3
"""Maximum header size of the section array."""
ENTRY_BYTES = 24
"""Maximum size of a convergence entry, excluding its name and bitmap."""
SECTION_CAPACITY = 1_152
"""Bytes available for the entries of a section that must fit in one datagram."""

BYTES_HEAD = 3
"""Maximum msgpack header size of an encoded register."""


def _reject_extension(code: int, data: bytes) -> None:
    raise ValueError("extension type")


def pack_section(section: Section) -> bytes:
    """Encode one section. The bytes can be sent to any number of nodes."""
    if isinstance(section, (Acks, AckRequest)):
        fields = [entry_fields(entry) for entry in section.entries]
        return pack((KINDS[type(section)], section.live, fields))
    return pack((KINDS[type(section)], *section))


def split_entries(entries: Sequence[Entry]) -> list[list[Entry]]:
    """Split convergence entries into lists that each fit in one datagram."""
    chunks: list[list[Entry]] = []
    remaining = 0
    for entry in entries:
        size = (
            len(entry.bits)
            + ENTRY_BYTES
            + (len(encode_name(entry.scope)) if isinstance(entry.scope, str) else 0)
        )
        if size > remaining:
            chunks.append([])
            remaining = SECTION_CAPACITY
        chunks[-1].append(entry)
        remaining -= size
    return chunks


def pack_registers(registers: Iterable[bytes]) -> list[bytes]:
    """Pack encoded registers into sections that each fit one datagram."""
    chunks: list[list[bytes]] = []
    remaining = 0
    for register in registers:
        size = len(register) + BYTES_HEAD
        if size > remaining or len(chunks[-1]) == MAX_ENTRIES:
            chunks.append([])
            remaining = SECTION_CAPACITY
        chunks[-1].append(register)
        remaining -= size
    return [pack_section(Rumours(chunk)) for chunk in chunks]


def pack_payload(sections: Sequence[bytes]) -> bytes:
    """Join packed sections into a payload."""
    return b"".join((pack_array_header(len(sections)), *sections))


def unpack_payload(payload_untrusted: bytes) -> list[Section]:
    """Decode a payload into sections, or raise `BadPacket` with the drop reason."""
    try:
        values = msgpack.unpackb(
            payload_untrusted,
            raw=False,
            use_list=True,
            max_str_len=0,
            max_map_len=0,
            max_ext_len=0,
            max_array_len=128,
            max_bin_len=MAX_PAYLOAD,
            ext_hook=_reject_extension,
        )
        if pack(values) != payload_untrusted:
            raise BadPacket("not canonical")
    except ValueError, TypeError, OverflowError, msgpack.UnpackException:
        raise BadPacket("encoding") from None
    if type(values) is not list or len(values) > MAX_SECTIONS:
        raise BadPacket("shape")
    sections: list[Section] = []
    for section in values:
        if type(section) is not list or not section or type(section[0]) is not int:
            raise BadPacket("section")
        check = CHECKS.get(section[0])
        if check is not None:
            sections.append(check(section[1:]))
    return sections
