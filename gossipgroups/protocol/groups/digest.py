"""The replica digest: a fixed two-level hash tree over 64-bit register hashes.

Each bucket is the XOR of the hashes with its six-bit prefix, and the root is the XOR of all buckets. The root
is therefore independent of the order in which registers arrive.
"""

import struct
from collections.abc import Sequence

BUCKETS = 64
BUCKET_SHIFT = 58
"""Shift that maps a hash to its bucket, which is one of 64 equal intervals."""


class DigestTree:
    """The root and bucket digests. An update costs two XORs."""

    def __init__(self) -> None:
        self.root: int = 0
        self.buckets: list[int] = [0] * BUCKETS

    def toggle(self, register_hash: int) -> None:
        """Add a register's hash, or remove it if it is already present."""
        self.root ^= register_hash
        self.buckets[register_hash >> BUCKET_SHIFT] ^= register_hash

    def summary(self) -> tuple[int, bytes]:
        """Return a 64-bit mask of the non-empty buckets, and their 8-byte digests in order."""
        mask = sum(1 << index for index, digest in enumerate(self.buckets) if digest)
        return mask, pack_hashes([digest for digest in self.buckets if digest])


def read_summary(mask: int, digests: bytes) -> list[int]:
    """Expand a `summary` to 64 buckets. The caller must check that the mask matches the digest count."""
    values = iter(unpack_hashes(digests))
    return [next(values) if mask >> index & 1 else 0 for index in range(BUCKETS)]


def pack_hashes(hashes: Sequence[int]) -> bytes:
    """Pack hashes into 8 bytes each."""
    return struct.pack(f">{len(hashes)}Q", *hashes)


def unpack_hashes(packed: bytes) -> Sequence[int]:
    """Unpack hashes of 8 bytes each."""
    return struct.unpack(f">{len(packed) // 8}Q", packed)


def bucket_of(register_hash: int) -> int:
    """Return the bucket of a hash."""
    return register_hash >> BUCKET_SHIFT


def buckets_of(first: int, last: int) -> range:
    """Return the buckets of the hashes from `first` to `last`."""
    return range(bucket_of(first), bucket_of(last) + 1)


def interval(bucket: int) -> tuple[int, int]:
    """Return the first and last hash of a bucket."""
    return bucket << BUCKET_SHIFT, (bucket + 1 << BUCKET_SHIFT) - 1
