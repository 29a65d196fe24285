"""Summarises the claims in a snapshot, to show operators which member runs what."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from functools import lru_cache

from gossipgroups.claims.job import Arguments, job_id_of, labels_of
from gossipgroups.claims.record import Claim, decode_claim
from gossipgroups.protocol.ids import NodeId
from gossipgroups.protocol.registers import PresenceRegister


@dataclass(frozen=True, slots=True)
class ListedJob:
    """A job and the claims of the nodes that take part. `group_id` and `key` may be truncated."""

    group_id: str
    key: str
    arguments: Arguments
    claims: Mapping[NodeId, Claim]
    has_conflict: bool
    """Whether other nodes take part in the same job with different arguments."""

    @property
    def not_running(self) -> int:
        """The shards that no node runs. A job that has returned still counts as running."""
        missing = (1 << (self.arguments[0] or 1)) - 1
        for claim in self.claims.values():
            missing &= ~claim.running
        return missing

    @property
    def duplicated(self) -> int:
        """The shards that several nodes run, as happens briefly after a partition."""
        seen = duplicated = 0
        for claim in self.claims.values():
            duplicated |= seen & claim.running
            seen |= claim.running
        return duplicated


_decode_claim = lru_cache(maxsize=1024)(decode_claim)
"""Most records are identical claims of candidates that run nothing."""


def claim_in(record_untrusted: PresenceRegister) -> Claim | None:
    """Return the claim in a record of a claim group, or `None` if the record is invalid."""
    node_id = record_untrusted.member.split("/", 2)[1:2]
    if node_id != [record_untrusted.node_id.hex()] or record_untrusted.capabilities is None:
        return None
    return _decode_claim(record_untrusted.capabilities)


def list_jobs(claim_groups: Mapping[str, Mapping[str, PresenceRegister]]) -> list[ListedJob]:
    """Return the jobs in `Snapshot.claims`, sorted by group and key.

    A job whose members pass different arguments is listed once for each set of arguments, because its shard
    numbers mean something else in each.
    """
    labels: dict[str, tuple[str, str]] = {}
    cohorts: dict[str, dict[Arguments, dict[NodeId, Claim]]] = {}
    for view in claim_groups.values():
        for name, record in view.items():
            if (claim := claim_in(record)) is not None:
                job_id = job_id_of(name)
                if job_id not in labels:
                    labels[job_id], cohorts[job_id] = labels_of(name), {}
                cohorts[job_id].setdefault(claim.arguments, {})[record.node_id] = claim
    return [
        ListedJob(*labels[job_id], arguments, claims, has_conflict=len(cohorts[job_id]) > 1)
        for job_id in sorted(labels, key=lambda job_id: (labels[job_id], job_id))
        for arguments, claims in sorted(cohorts[job_id].items())
    ]
