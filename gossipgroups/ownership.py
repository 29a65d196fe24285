"""Hashes keys to shards, and to group members by weighted rendezvous hashing."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from hashlib import blake2b
from math import log
from uuid import UUID

from gossipgroups.errors import InvalidValue, shortened
from gossipgroups.protocol.ids import check_name, encode_name

MAX_WEIGHT = 1e9

type OwnedKey = str | bytes | int | UUID


def owner(members: Iterable[str] | Mapping[str, float], key: OwnedKey) -> str | None:
    """Return the *hash owner* of a key among the members, or `None` if none has a positive weight.

    Processes with the same member list agree on the owner; during a partition, each side picks its own. When
    a member joins or leaves, only that member's keys move (rendezvous hashing). **The hash owner need not be
    the member that runs a job or shard,** which `runners` returns and `ask_owner` reaches.

    Args:
        members: The result of `get_members`, or a mapping from member to weight, such as
            `{"host-1": 2, "host-2": 1}`. Members own keys in proportion to their weights.
        key: Any text or bytes. An `int` or `UUID` has the same owner as its `str()`.

    Raises `InvalidValue` for invalid arguments, including negative or non-numeric weights.
    """
    if isinstance(members, str | bytes) or not isinstance(members, Iterable):
        raise InvalidValue(f"'members' must be the result of get_members, got {shortened(members)}")
    weights = members if isinstance(members, Mapping) else dict.fromkeys(members, 1.0)
    hashed = _hash_key(key)
    best: tuple[float, str] | None = None
    for name, weight in weights.items():
        member = check_name("member id", name)
        is_number = isinstance(weight, int | float) and not isinstance(weight, bool)
        if not is_number or not 0 <= weight <= MAX_WEIGHT:
            raise InvalidValue(
                f"weight of member {member!r} must be between 0 and {MAX_WEIGHT:g}, got {shortened(weight)}"
            )
        if weight:
            score = (_exponential(hashed, member) / weight, member)
            best = score if best is None else min(best, score)
    if best is None:
        return None
    _, winner = best
    return winner


def shard_of(key: OwnedKey, count: int) -> int:
    """Return the shard in `range(count)` that `key` belongs to, the same in every process and release.

    It is the key's BLAKE2b hash with a digest size of 8 bytes, read as a big-endian number, modulo `count`. A
    key is text, which is encoded as UTF-8, or bytes. An `int` or `UUID` counts as its `str()`. Raises
    `InvalidValue`.
    """
    if type(count) is not int or count < 1:
        raise InvalidValue(f"'count' must be a positive integer, got {shortened(count)}")
    return int.from_bytes(_hash_key(key), "big") % count


def distance(key: OwnedKey, member: str) -> float:
    """Return a member's unweighted score for a key. The member with the lowest score owns the key."""
    return _exponential(_hash_key(key), member)


class Owners:
    """Computes `owner` for many keys over the same validated, unweighted members."""

    __slots__ = ("_encoded", "_members")

    def __init__(self, members: Iterable[str]) -> None:
        self._members = list(members)
        self._encoded = [encode_name(member) for member in self._members]

    def of(self, key: OwnedKey) -> str | None:
        """Return the owner of a key, or `None` without members."""
        keyed = blake2b(digest_size=8, key=_hash_key(key))
        hashes = []
        for name in self._encoded:
            state = keyed.copy()
            state.update(name)
            hashes.append(state.digest())
        # The score falls as the hash grows, so comparing hashes avoids the logarithms.
        return self._members[hashes.index(max(hashes))] if hashes else None


def encode_key(key: OwnedKey) -> bytes:
    """Return the bytes that identify a key. Raises `InvalidValue`."""
    if isinstance(key, bytes):
        return key
    try:
        if isinstance(key, str):
            return encode_name(key)
        if isinstance(key, int) and not isinstance(key, bool):
            return b"%d" % key
    except ValueError:  # a lone surrogate, or more digits than Python converts
        raise InvalidValue(f"key {shortened(key)} cannot be encoded; pass it as bytes") from None
    if isinstance(key, UUID):
        return str(key).encode()
    raise InvalidValue(f"'key' must be text, bytes, an int or a UUID, got {shortened(key)}")


def _hash_key(key: OwnedKey) -> bytes:
    return blake2b(encode_key(key), digest_size=8).digest()


def _exponential(key: bytes, member: str) -> float:
    """Hash a key and a member to an exponentially distributed value."""
    uniform = int.from_bytes(blake2b(encode_name(member), digest_size=8, key=key).digest(), "big")
    return -log((uniform + 1) / 2**64)
