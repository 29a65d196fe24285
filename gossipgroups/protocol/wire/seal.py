"""Encrypts datagrams with the keys of the cluster. Without keys, adds a tag that separates clusters.

A datagram rejected here is not decoded, gets no reply and leaves no state. A node with keys accepts only
datagrams encrypted with one of them, a node without keys accepts only plaintext, and a node with `PLAIN` in
its key ring accepts both. The header of an encrypted datagram is authenticated but not encrypted.

    tagged   01  tag (8)     header (22)            payload
    sealed   02  key id (2)  header (22)  salt (8)  ciphertext of the payload, and its tag (16)

Each datagram has its own key, derived from the cluster key, the header and a salt. Headers are unique because
they combine a random sender id with a sequence number. A forked or cloned process can repeat a header, but
its salts still differ because they are derived from fresh random bytes and the payload.
"""

# Simulations and commands use the protocol without the cipher.
__lazy_modules__ = ["cryptography.exceptions", "cryptography.hazmat.primitives.ciphers.aead"]

from functools import lru_cache
from hashlib import blake2b
from typing import Protocol

from cryptography.exceptions import InvalidTag, UnsupportedAlgorithm
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305

from gossipgroups.config import DATAGRAM_BYTES
from gossipgroups.errors import BadPacket, InvalidValue
from gossipgroups.protocol.ids import encode_name
from gossipgroups.protocol.keys import KEY_ID_BYTES, PLAIN, Entropy, Key, KeyRing
from gossipgroups.protocol.wire.header import HEADER_BYTES

TAGGED = 1
SEALED = 2
TAG_BYTES = 8
TAGGED_BYTES = 1 + TAG_BYTES + HEADER_BYTES
"""Overhead of a plaintext datagram, in bytes."""
SALT_BYTES = 8
ENTROPY_BYTES = 16
SALTED = 1 + KEY_ID_BYTES + HEADER_BYTES + SALT_BYTES
"""Bytes before the ciphertext."""
AEAD_BYTES = 16
SEAL_BYTES = SALTED + AEAD_BYTES
"""Overhead of an encrypted datagram, in bytes."""
NOT_SEALED = "not sealed"
"""Drop reason for plaintext received by a node that requires encryption."""
KEY_REASONS = (NOT_SEALED, "sealed", "unknown key")
"""Drop reasons for a datagram whose key, which may be `PLAIN`, this node lacks."""
ANY_CLUSTER = ""
"""Wildcard cluster name, which no real cluster can have."""
NONCE = bytes(12)
"""A constant nonce is safe because each derived key seals only one datagram."""


class Seal(Protocol):
    """Seals and opens the datagrams of one cluster."""

    @property
    def overhead(self) -> int:
        """The number of bytes added to each payload."""

    @property
    def ring(self) -> KeyRing | None:
        """The key ring, or `None` if encryption is off."""

    def seal(self, header: bytes, payload: bytes) -> bytes:
        """Build a datagram from a header and a payload."""

    def open(self, datagram_untrusted: bytes) -> tuple[bytes, bytes]:
        """Verify a datagram and return its header and payload, or raise `BadPacket`."""


class TaggedSeal:
    """Adds a BLAKE2b tag keyed with the cluster name, for unencrypted clusters.

    The tag separates clusters and detects corruption. It does not authenticate the sender.
    """

    __slots__ = ("_keyed",)
    overhead = TAGGED_BYTES
    ring = None

    def __init__(self, cluster: str) -> None:
        key = blake2b(encode_name(cluster), digest_size=32, person=b"gossipgroups").digest()
        self._keyed = blake2b(key=key, digest_size=TAG_BYTES)

    def _tag(self, content: bytes) -> bytes:
        keyed = self._keyed.copy()
        keyed.update(content)
        return keyed.digest()

    def seal(self, header: bytes, payload: bytes) -> bytes:
        """Build a tagged plaintext datagram."""
        content = header + payload
        return b"".join((_VERSIONS[TAGGED], self._tag(content), content))

    def open(self, datagram_untrusted: bytes) -> tuple[bytes, bytes]:
        """Verify the tag and return the header and payload, or raise `BadPacket`."""
        if not TAGGED_BYTES < len(datagram_untrusted) <= DATAGRAM_BYTES or datagram_untrusted[0] != TAGGED:
            raise BadPacket(_drop_reason(datagram_untrusted, TAGGED, "sealed"))
        content = datagram_untrusted[1 + TAG_BYTES :]
        if self._tag(content) != datagram_untrusted[1 : 1 + TAG_BYTES]:
            raise BadPacket("cluster or checksum")
        return content[:HEADER_BYTES], content[HEADER_BYTES:]


class KeyedSeal:
    """Encrypts with ChaCha20-Poly1305 (RFC 8439). Only adds a tag if the primary key is `PLAIN`.

    The header and the cluster's name are authenticated too.
    """

    __slots__ = (
        *("_cluster", "_derivations", "_head", "_is_plain", "_name", "_salting"),
        *("_tagged", "entropy", "overhead", "ring"),
    )

    def __init__(self, cluster: str, ring: KeyRing, entropy: Entropy) -> None:
        """Raise `InvalidValue` if the cipher is unavailable."""
        self._name, self._cluster = cluster, encode_name(cluster)
        self._tagged = TaggedSeal(cluster)
        self.entropy: Entropy = entropy
        try:
            ChaCha20Poly1305(bytes(32))
        except UnsupportedAlgorithm:
            raise InvalidValue(
                "cannot enable encryption: the OpenSSL used by the cryptography package lacks "
                "ChaCha20-Poly1305, for example in FIPS mode; install a build that supports it"
            ) from None
        self.use(ring)

    def use(self, ring: KeyRing) -> None:
        """Switch to a new key ring."""
        self.ring: KeyRing = ring
        first = ring.keys[0]
        self._is_plain = first is PLAIN
        self.overhead: int = TAGGED_BYTES if self._is_plain else SEAL_BYTES
        self._derivations = {key.packed_id: _derivation(key) for key in ring.keys if key is not PLAIN}
        if not self._is_plain:
            self._head = _VERSIONS[SEALED] + first.packed_id
            self._salting = blake2b(key=first.secret, digest_size=SALT_BYTES, person=b"gossipgroups slt")

    def split(self) -> dict[str, KeyedSeal]:
        """Return a seal for the same cluster for each single key, by key id."""
        return {key.id: KeyedSeal(self._name, KeyRing([key]), self.entropy) for key in self.ring.keys}

    def seal(self, header: bytes, payload: bytes) -> bytes:
        """Build a datagram using the primary key."""
        if self._is_plain:
            return self._tagged.seal(header, payload)
        head = b"".join((self._head, header, self._salt(header, payload)))
        return head + ChaCha20Poly1305(self._derive(head)).encrypt(NONCE, payload, head + self._cluster)

    def open(self, datagram_untrusted: bytes) -> tuple[bytes, bytes]:
        """Decrypt a datagram and return its header and payload, or raise `BadPacket`."""
        if not SEAL_BYTES < len(datagram_untrusted) <= DATAGRAM_BYTES or datagram_untrusted[0] != SEALED:
            if datagram_untrusted[:1] == _VERSIONS[TAGGED] and self.ring.accepts_plain:
                return self._tagged.open(datagram_untrusted)
            raise BadPacket(_drop_reason(datagram_untrusted, SEALED, NOT_SEALED))
        head = datagram_untrusted[:SALTED]
        if head[1 : 1 + KEY_ID_BYTES] not in self._derivations:
            raise BadPacket("unknown key")
        try:
            payload = ChaCha20Poly1305(self._derive(head)).decrypt(
                NONCE, datagram_untrusted[SALTED:], head + self._cluster
            )
        except InvalidTag:
            raise BadPacket("forged") from None
        return head[1 + KEY_ID_BYTES : -SALT_BYTES], payload

    def _salt(self, header: bytes, payload: bytes) -> bytes:
        """Derive a salt. It covers the payload in case a cloned process gets the same random bytes."""
        salting = self._salting.copy()
        salting.update(b"".join((self.entropy(ENTROPY_BYTES), header, payload)))
        return salting.digest()

    def _derive(self, head: bytes) -> bytes:
        """Derive a datagram's key from the bytes that precede its ciphertext."""
        derivation = self._derivations[head[1 : 1 + KEY_ID_BYTES]].copy()
        derivation.update(head[1 + KEY_ID_BYTES :])
        return derivation.digest()


_VERSIONS = {version: bytes((version,)) for version in (TAGGED, SEALED)}
_HEADER_OFFSETS = {TAGGED: 1 + TAG_BYTES, SEALED: 1 + KEY_ID_BYTES}


def _drop_reason(datagram_untrusted: bytes, version: int, if_other: str) -> str:
    """Return the drop reason for a datagram with the wrong version or size."""
    if not 1 <= len(datagram_untrusted) <= DATAGRAM_BYTES or datagram_untrusted[0] == version:
        return "size"
    return if_other if datagram_untrusted[0] in _VERSIONS else "version"


def _derivation(key: Key) -> blake2b:
    return blake2b(key=key.secret, digest_size=32, person=b"gossipgroups key")


def quoted_header(quoted_untrusted: bytes) -> bytes | None:
    """Extract the unauthenticated header from a datagram prefix, or return `None` if there is none."""
    offset = _HEADER_OFFSETS.get(quoted_untrusted[0]) if quoted_untrusted else None
    if offset is None or len(quoted_untrusted) < offset + HEADER_BYTES:
        return None
    return quoted_untrusted[offset : offset + HEADER_BYTES]


def quoted_key_id(datagram_untrusted: bytes) -> str:
    """Return the unauthenticated id of the key that encrypts a datagram."""
    is_sealed = datagram_untrusted[:1] == _VERSIONS[SEALED]
    return datagram_untrusted[1 : 1 + KEY_ID_BYTES].hex() if is_sealed else PLAIN.id


def for_any_cluster(seal: Seal) -> Seal:
    """Return a seal with the same keys, if any, and the wildcard cluster name."""
    if isinstance(seal, KeyedSeal):
        return KeyedSeal(ANY_CLUSTER, seal.ring, seal.entropy)
    return TaggedSeal(ANY_CLUSTER)


def make_seal(cluster: str, ring: KeyRing | None, entropy: Entropy) -> Seal:
    """Return a cluster's seal: encrypting if `ring` is given, otherwise tagging."""
    return _tagged_seal(cluster) if ring is None else KeyedSeal(cluster, ring, entropy)


_tagged_seal = lru_cache(maxsize=64)(TaggedSeal)
"""Shared by all nodes in a process for CPU cache locality."""
