"""Decodes a datagram's payload and the registers that it contains.

Recent results are cached across all nodes in the process, so callers must not modify them.
"""

from dataclasses import dataclass
from functools import lru_cache

from gossipgroups.errors import BadPacket
from gossipgroups.protocol.registers import Register, decode_register
from gossipgroups.protocol.wire.codec import unpack_payload
from gossipgroups.protocol.wire.messages import Repair, Rumours, Section


@dataclass(eq=False, repr=False, slots=True)
class ReceivedRegister:
    """A register, and how it arrived."""

    register: Register
    age: float
    """See `Hearsay.age`."""
    repaired: bool
    """Whether it arrived in a `Repair`."""


@lru_cache(maxsize=64)
def decode_payload(payload_untrusted: bytes) -> tuple[list[Section], list[ReceivedRegister]]:
    """Return the sections and registers, skipping kinds from later versions. Raises `BadPacket`."""
    sections = unpack_payload(payload_untrusted)
    received: list[ReceivedRegister] = []
    for section in sections:
        if isinstance(section, Rumours):
            registers = map(decode_register, section.registers)
            received += [
                ReceivedRegister(register, 0.0, False) for register in registers if register is not None
            ]
        elif isinstance(section, Repair):
            ages = section.ages or [0] * len(section.registers)
            if len(ages) != len(section.registers):
                raise BadPacket("ages")
            aged = zip(map(decode_register, section.registers), ages, strict=True)
            received += [
                ReceivedRegister(register, float(age), True) for register, age in aged if register is not None
            ]
    return sections, received
