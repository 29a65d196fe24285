"""What a node remembers of an absent peer, and its form on the wire."""

from collections.abc import Iterable
from dataclasses import dataclass
from math import inf
from zlib import crc32

from gossipgroups.protocol.ids import Address, NodeId, decode_name, encode_name, pack_address, unpack_address
from gossipgroups.protocol.packing import pack
from gossipgroups.protocol.quorum.hold_time import decode_hold_time, encode_hold_time
from gossipgroups.protocol.quorum.standing import ClaimRecords
from gossipgroups.protocol.registers import decode_capabilities
from gossipgroups.protocol.wire.messages import (
    MAX_TAGS,
    TAG_BYTES,
    Absentee,
    JobClaim,
    decode_time,
    encode_time,
)

type Tags = frozenset[bytes]
"""Hashes of group ids, which are shorter on the wire."""

ANY_JOB = bytes(TAG_BYTES)
"""The tag of a node that has published claims. Those are the workers of a seed."""
EVERY_GROUP = b"\xff" * TAG_BYTES
"""The tag of a node that is in too many groups to list them."""
HOLD_TIME_ID = b""
"""The job id under which an `Absentee` has the node's hold time, even if its claims are unknown.

The previous release would reject a further field.
"""


def tags_of(groups: Iterable[str]) -> Tags:
    """Return the tags of these groups."""
    return frozenset(crc32(encode_name(group)).to_bytes(TAG_BYTES, "big") for group in groups)


def pack_tags(tags: Tags) -> bytes:
    """Encode tags."""
    return EVERY_GROUP if len(tags) > MAX_TAGS else b"".join(sorted(tags))


def unpack_tags(packed: bytes) -> Tags:
    """Decode tags."""
    return frozenset(packed[start : start + TAG_BYTES] for start in range(0, len(packed), TAG_BYTES))


@dataclass(slots=True)
class AbsentNode:
    """A node that was declared dead without a sign of an exit. Times are in seconds on the node's clock."""

    node_id: NodeId
    name: str
    address: Address
    tags: Tags
    """The groups of which it was a member."""
    lost_at: float
    expires_at: float
    """When it is forgotten in any case. Finite unless a node with jobs has seen the loss."""
    outvoted_at: float = inf
    """Since when this side has had a majority without it."""
    claims: ClaimRecords | None = None
    """Its last claims, or `None` if it may have made others since."""
    hold_time: float = 0.0
    """The longest hold time in its last claims, or 0 if it had none."""

    def works_in(self, tags: Tags) -> bool:
        """Return whether it may have jobs in one of these groups."""
        return EVERY_GROUP in self.tags or not self.tags.isdisjoint(tags)

    def encode(self, now: float) -> Absentee:
        """Return the entry of an `Absent` section."""
        claims = [JobClaim(encode_name(job_id), claim) for job_id, claim in (self.claims or {}).items()]
        if self.hold_time:
            claims.append(JobClaim(HOLD_TIME_ID, pack(encode_hold_time(self.hold_time))))
        return Absentee(
            self.node_id,
            encode_name(self.name),
            pack_address(self.address),
            pack_tags(self.tags),
            lost_for=encode_time(now - self.lost_at),
            outvoted_for=encode_time(None if self.outvoted_at == inf else now - self.outvoted_at),
            expires_in=encode_time(None if self.expires_at == inf else self.expires_at - now),
            knows_claims=int(self.claims is not None),
            claims=claims,
        )

    @classmethod
    def decode(cls, entry: Absentee, now: float) -> AbsentNode:
        """Return the node that an entry of an `Absent` section describes."""
        outvoted_for, expires_in = decode_time(entry.outvoted_for), decode_time(entry.expires_in)
        claims = dict(entry.claims)
        hold_time = claims.pop(HOLD_TIME_ID, None)
        return cls(
            entry.node_id,
            decode_name(entry.name),
            unpack_address(entry.address),
            unpack_tags(entry.tags),
            lost_at=now - (decode_time(entry.lost_for) or 0.0),
            expires_at=inf if expires_in is None else now + expires_in,
            outvoted_at=inf if outvoted_for is None else now - outvoted_for,
            claims={decode_name(job_id): claim for job_id, claim in claims.items()}
            if entry.knows_claims
            else None,
            hold_time=0.0 if hold_time is None else decode_hold_time(decode_capabilities(hold_time)),
        )
