"""Hashes keys to shards, and to group members by weighted rendezvous hashing."""

from collections.abc import Iterable, Mapping
from functools import lru_cache
from hashlib import blake2b
from math import log
from uuid import UUID

from gossipgroups.errors import InvalidValue, shortened
from gossipgroups.protocol.ids import check_name, encode_name

MAX_WEIGHT = 1e9
CACHED_MEMBER_LISTS = 16
"""The lists of members that `owner` keeps ready for hashing. One of 10,000 members takes about 1 MB."""
_TIE_MARGIN = 2**16
"""Hashes that are closer may be rounded to the same score, in which case the lower member id wins."""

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
    if isinstance(members, (str, bytes)) or not isinstance(members, Iterable):
        raise InvalidValue(f"'members' must be the result of get_members, got {shortened(members)}")
    owners = _validated_owners(tuple(members))
    return owners.weighted(key, members.values()) if isinstance(members, Mapping) else owners.of(key)


@lru_cache(maxsize=CACHED_MEMBER_LISTS)
def _validated_owners(members: tuple[str, ...]) -> Owners:
    """Validate and encode member ids. That takes as long as hashing them, and they seldom change."""
    return Owners(check_name("member id", name) for name in members)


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
    return _exponential(blake2b(encode_name(member), digest_size=8, key=_hash_key(key)).digest())


class Owners:
    """Computes `owner` for many keys over the same validated members."""

    __slots__ = ("_members", "_prefix", "_suffixes")

    def __init__(self, members: Iterable[str]) -> None:
        self._members = list(members)
        encoded = [encode_name(member) for member in self._members]
        # BLAKE2b compresses its key only when the first byte follows. If all names begin with the same byte,
        # one of each member's two compressions can therefore be shared.
        initials = {name[:1] for name in encoded}
        self._prefix = initials.pop() if len(initials) == 1 else b""
        self._suffixes = [name.removeprefix(self._prefix) for name in encoded]

    def of(self, key: OwnedKey) -> str | None:
        """Return the owner of a key if all members weigh the same, or `None` without members."""
        hashes = self._hashes(key)
        if len(hashes) < 2:
            return self._members[0] if hashes else None
        # The score falls as the hash grows, so comparing hashes avoids the logarithms.
        index = hashes.index(max(hashes))
        highest = hashes.pop(index)
        if int.from_bytes(highest) - int.from_bytes(max(hashes)) < _TIE_MARGIN:
            return self.weighted(key, [1] * len(self._members))
        return self._members[index]

    def weighted(self, key: OwnedKey, weights: Iterable[float]) -> str | None:
        """Return the owner of a key, given each member's weight in order. Raises `InvalidValue`."""
        scores = []
        for member, weight, hashed in zip(self._members, weights, self._hashes(key), strict=True):
            is_number = isinstance(weight, (int, float)) and not isinstance(weight, bool)
            if not is_number or not 0 <= weight <= MAX_WEIGHT:
                raise InvalidValue(
                    f"weight of member {member!r} must be between 0 and {MAX_WEIGHT:g}, "
                    f"got {shortened(weight)}"
                )
            if weight:
                scores.append((_exponential(hashed) / weight, member))
        _, winner = min(scores, default=(0.0, None))
        return winner

    def _hashes(self, key: OwnedKey) -> list[bytes]:
        """Return the hash of each member's name, keyed with the hash of `key`."""
        copy_keyed_state = blake2b(self._prefix, digest_size=8, key=_hash_key(key)).copy
        hashes = []
        for suffix in self._suffixes:
            state = copy_keyed_state()
            state.update(suffix)
            hashes.append(state.digest())
        return hashes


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


def _exponential(hashed: bytes) -> float:
    """Convert a hash of 8 bytes to an exponentially distributed value."""
    return -log((int.from_bytes(hashed, "big") + 1) / 2**64)
