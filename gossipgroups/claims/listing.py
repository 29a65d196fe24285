"""Summarises the claims in a snapshot, to show operators which member runs what."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from gossipgroups.claims.job import job_id_of, labels_of
from gossipgroups.claims.record import Claim, decode_claim
from gossipgroups.protocol.ids import NodeId
from gossipgroups.protocol.registers import PresenceRegister


@dataclass(frozen=True, slots=True)
class ListedJob:
    """A job and the claims of the nodes that take part. `group_id` and `key` may be truncated."""

    group_id: str
    key: str
    claims: Mapping[NodeId, Claim]


def claim_in(record_untrusted: PresenceRegister) -> Claim | None:
    """Return the claim in a record of a claim group, or `None` if the record is invalid."""
    node_id = record_untrusted.member.split("/", 2)[1:2]
    if node_id != [record_untrusted.node_id.hex()] or record_untrusted.capabilities is None:
        return None
    return decode_claim(record_untrusted.capabilities)


def list_jobs(claim_groups: Mapping[str, Mapping[str, PresenceRegister]]) -> list[ListedJob]:
    """Return the jobs in `Snapshot.claims`, sorted by group and key."""
    jobs: dict[tuple[str, str, str], dict[NodeId, Claim]] = {}
    for view in claim_groups.values():
        for name, record in view.items():
            if (claim := claim_in(record)) is not None:
                jobs.setdefault((*labels_of(name), job_id_of(name)), {})[record.node_id] = claim
    return [ListedJob(group, key, claims) for (group, key, _), claims in sorted(jobs.items())]
