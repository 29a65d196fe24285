"""Summarises the claims in a snapshot, to show operators which member runs what."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass
from functools import lru_cache
from urllib.parse import quote, unquote

from gossipgroups.claims.job import MAX_LABEL, Arguments, job_id_of, labels_of
from gossipgroups.claims.record import Claim, decode_claim
from gossipgroups.protocol.ids import NodeId, encode_name
from gossipgroups.protocol.registers import MembershipRegister

ClaimGroups = Mapping[str, Mapping[str, MembershipRegister]]
"""The type of `Snapshot.claims`."""

SHARD_STATES = ("returned", "running", "busy", "stopping", "waiting", "unowned")
"""The states of a shard in the cluster. If its claims differ, the first that applies counts."""
LOCAL_STATES = ("running", "stopping", "waiting")


@dataclass(frozen=True, slots=True)
class ListedJob:
    """A job and the claims of the nodes that take part. `group_id` and `key` may be truncated."""

    job_id: str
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

    def shards_by_state(self, busy_nodes: Collection[NodeId]) -> dict[str, int]:
        """Return the shards in each of the `SHARD_STATES`."""
        return _shards_by_state(self.arguments, self.claims, busy_nodes)


_decode_claim = lru_cache(maxsize=1024)(decode_claim)
"""Most records are identical claims of candidates that run nothing."""


def claim_in(record_untrusted: MembershipRegister) -> Claim | None:
    """Return the claim in a record of a claim group, or `None` if the record is invalid."""
    node_id = record_untrusted.member.split("/", 2)[1:2]
    if node_id != [record_untrusted.node_id.hex()] or record_untrusted.capabilities is None:
        return None
    return _decode_claim(record_untrusted.capabilities)


def list_jobs(claim_groups: ClaimGroups) -> list[ListedJob]:
    """Return the jobs, sorted by group and key.

    A job whose members pass different arguments is listed once for each set of arguments, because its shard
    numbers mean something else in each.
    """
    jobs = [
        ListedJob(job_id_of(name), *labels_of(name), arguments, claims, has_conflict=len(cohorts) > 1)
        for name, cohorts in _read_jobs(claim_groups)
        for arguments, claims in cohorts.items()
    ]
    return sorted(jobs, key=lambda job: (job.group_id, job.key, job.job_id, job.arguments))


def count_shards(
    claim_groups: ClaimGroups, busy_nodes: Collection[NodeId], node_id: NodeId | None
) -> tuple[dict[str, dict[str, int]], dict[str, int]]:
    """Count the cluster's shards by `short_group_id` and state, and one node's by state, in linear time."""
    groups: dict[str, dict[str, int]] = {}
    local = dict.fromkeys(LOCAL_STATES, 0)
    for name, cohorts in _read_jobs(claim_groups):
        group_id = unquote("".join(name.split("/", 3)[2:3]), errors="surrogateescape")
        counts = groups.setdefault(group_id, dict.fromkeys(SHARD_STATES, 0))
        # Only one cohort may run, so the shards of the others are not missing.
        leading = max(
            (_shards_by_state(arguments, claims, busy_nodes) for arguments, claims in cohorts.items()),
            key=lambda states: tuple(states.values()),
        )
        for state, shards in leading.items():
            counts[state] += shards.bit_count()
        for claims in cohorts.values():
            if node_id in claims and not (own := claims[node_id]).has_returned:
                for state in LOCAL_STATES:
                    local[state] += getattr(own, state).bit_count()
    return groups, local


def short_group_id(group_id: str) -> str:
    """Return as much of a group id as a claim carries."""
    return unquote(quote(encode_name(group_id), safe="")[:MAX_LABEL], errors="surrogateescape")


def _read_jobs(claim_groups: ClaimGroups) -> Iterator[tuple[str, dict[Arguments, dict[NodeId, Claim]]]]:
    """Yield the name of one record of each job, and the job's valid claims by their arguments."""
    names: dict[str, str] = {}
    cohorts: dict[str, dict[Arguments, dict[NodeId, Claim]]] = {}
    for view in claim_groups.values():
        for name, record in view.items():
            if (claim := claim_in(record)) is not None:
                job_id = job_id_of(name)
                if job_id not in names:
                    names[job_id], cohorts[job_id] = name, {}
                cohorts[job_id].setdefault(claim.arguments, {})[record.node_id] = claim
    return zip(names.values(), cohorts.values(), strict=True)


def _shards_by_state(
    arguments: Arguments, claims: Mapping[NodeId, Claim], busy_nodes: Collection[NodeId]
) -> dict[str, int]:
    states = dict.fromkeys(SHARD_STATES, 0)
    states["unowned"] = (1 << (arguments[0] or 1)) - 1
    for node_id, claim in claims.items():
        is_busy = claim.is_unresponsive or node_id in busy_nodes
        states["returned" if claim.has_returned else "busy" if is_busy else "running"] |= claim.running
        states["stopping"] |= claim.stopping
        states["waiting"] |= claim.waiting
    counted = 0
    for state, shards in states.items():
        states[state] = shards & ~counted
        counted |= shards
    return states
