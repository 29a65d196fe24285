"""Assigns keys to group members by weighted rendezvous hashing."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from hashlib import blake2b
from math import log

from gossipgroups.errors import InvalidValue
from gossipgroups.protocol.ids import check_name, encode_name

MAX_WEIGHT = 1e9


def owner(members: Iterable[str] | Mapping[str, float], key: str | bytes) -> str | None:
    """Return the member that owns `key`, or `None` if no member has a positive weight.

    Processes with the same member list agree on the owner; during a partition, each side picks its own. When
    a member joins or leaves, only that member's keys move (rendezvous hashing).

    - `members`: the result of `get_members`, or a mapping from member to weight. Members own keys in
      proportion to their weights.
    - `key`: any text or bytes, such as a job name.

    Raises `InvalidValue` for invalid arguments, including negative or non-numeric weights.
    """
    if isinstance(members, str | bytes) or not isinstance(members, Iterable):
        raise InvalidValue(f"'members' must be the result of get_members, got {members!r}")
    weights = members if isinstance(members, Mapping) else dict.fromkeys(members, 1.0)
    hashed = blake2b(_encode(key), digest_size=8).digest()
    best: tuple[float, str] | None = None
    for name, weight in weights.items():
        member = check_name("member id", name)
        is_number = isinstance(weight, int | float) and not isinstance(weight, bool)
        if not is_number or not 0 <= weight <= MAX_WEIGHT:
            raise InvalidValue(
                f"weight of member {member!r} must be between 0 and {MAX_WEIGHT:g}, got {weight!r}"
            )
        if weight:
            score = (_exponential(hashed, member) / weight, member)
            best = score if best is None else min(best, score)
    return None if best is None else best[1]


def _encode(key: str | bytes) -> bytes:
    if isinstance(key, bytes):
        return key
    try:
        return encode_name(key)
    except (AttributeError, UnicodeEncodeError):
        raise InvalidValue(f"'key' must be text or bytes, got {key!r}") from None


def _exponential(key: bytes, member: str) -> float:
    """Hash a key and a member to an exponentially distributed value."""
    uniform = int.from_bytes(blake2b(encode_name(member), digest_size=8, key=key).digest(), "big")
    return -log((uniform + 1) / 2**64)
