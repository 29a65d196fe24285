"""Decodes the payload of a datagram, with the registers in it.

The same payload often arrives many times: a change and the word that it has settled go to all nodes of a
process. So the last payloads are decoded only once, and nobody may change what is returned.
"""

from __future__ import annotations

from functools import lru_cache

from gossipgroups.errors import BadPacket
from gossipgroups.protocol.registers import Register, decode_register
from gossipgroups.protocol.wire.codec import unpack_payload
from gossipgroups.protocol.wire.messages import Repair, Rumours, Section

Heard = tuple[Register, float, bool]
"""A register, its age in seconds as a tombstone, and whether it came in a `Repair`."""


@lru_cache(maxsize=64)
def decode_payload(payload_untrusted: bytes) -> tuple[list[Section], list[Heard]]:
    """Returns the sections and the registers, except kinds that only later versions know.

    Raises `BadPacket`.
    """
    sections = unpack_payload(payload_untrusted)
    heard: list[Heard] = []
    for section in sections:
        if isinstance(section, Rumours):
            registers = map(decode_register, section.registers)
            heard += [(each, 0.0, False) for each in registers if each is not None]
        elif isinstance(section, Repair):
            ages = section.ages or [0] * len(section.registers)
            if len(ages) != len(section.registers):
                raise BadPacket("ages")
            aged = zip(map(decode_register, section.registers), ages, strict=True)
            heard += [(each, float(age), True) for each, age in aged if each is not None]
    return sections, heard
