"""The digest of a replica: a hash tree of fixed shape over the 64-bit hashes of its registers.

A bucket is the exclusive or of all hashes that begin with its six bits. The root is the exclusive or of all
buckets. So two replicas with the same registers have the same root, whatever the order in which these came.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence

BUCKETS = 64
BUCKET_SHIFT = 58
"""A hash without its last 58 bits is its bucket. Each bucket is one of 64 equal intervals."""


class DigestTree:
    """The root and the buckets. A change costs two exclusive ors."""

    __slots__ = ("buckets", "root")

    def __init__(self) -> None:
        self.root: int = 0
        self.buckets: list[int] = [0] * BUCKETS

    def toggle(self, register_hash: int) -> None:
        """Add the hash of a register, or remove it if it was added before."""
        self.root ^= register_hash
        self.buckets[register_hash >> BUCKET_SHIFT] ^= register_hash

    def summary(self) -> tuple[int, bytes]:
        """The non-empty buckets: a mask of 64 bits, and their 8-byte digests in order."""
        mask = sum(1 << index for index, digest in enumerate(self.buckets) if digest)
        return mask, pack_hashes([digest for digest in self.buckets if digest])


def read_summary(mask: int, digests: bytes) -> list[int]:
    """The 64 buckets of a `summary`. The caller must check that the mask fits the number of digests."""
    held = iter(unpack_hashes(digests))
    return [next(held) if mask >> index & 1 else 0 for index in range(BUCKETS)]


def pack_hashes(hashes: Sequence[int]) -> bytes:
    """Pack hashes into 8 bytes each."""
    return struct.pack(f">{len(hashes)}Q", *hashes)


def unpack_hashes(packed: bytes) -> Sequence[int]:
    """Unpack hashes of 8 bytes each."""
    return struct.unpack(f">{len(packed) // 8}Q", packed)


def bucket_of(register_hash: int) -> int:
    """The bucket of a hash."""
    return register_hash >> BUCKET_SHIFT


def buckets_of(first: int, last: int) -> range:
    """The buckets of the hashes from `first` to `last`."""
    return range(bucket_of(first), bucket_of(last) + 1)


def interval(bucket: int) -> tuple[int, int]:
    """The first and last hash of a bucket."""
    return bucket << BUCKET_SHIFT, (bucket + 1 << BUCKET_SHIFT) - 1
