"""Keeps a node from starting the shards that an absent worker may still be running.

An absent worker may be running the shards that it had last claimed. If those are unknown, because this side
has lacked a majority, it may be running any shard. A shard that has been seen running on this side
since the loss is not among them, so a rollout can go on while the other shards wait.

A peer that returns brings back the claim that it had before its absence. Until that claim changes, it does
not show what runs on this side.
"""

from __future__ import annotations

from collections.abc import Sequence

from gossipgroups.jobs.rules.job import Job
from gossipgroups.jobs.rules.record import ALL_SHARDS, Claim, Participant, Shards, decode_claim, union
from gossipgroups.protocol.ids import NodeId
from gossipgroups.protocol.quorum.standing import ClaimRecords, Standing


class Takeovers:
    """One node's view of the absent workers' claims on one job."""

    def __init__(self, job: Job) -> None:
        self._job_id = job.id
        self._arguments = job.arguments
        self._seen: dict[NodeId, Shards] = {}
        """For each absent worker, the shards that have run on this side since its loss."""
        self._stale_versions: dict[NodeId, int | None] | None = None
        """While any worker is absent, the peers, each with the version of its claim if it has come since."""

    def allowed(self, standing: Standing, own: Claim, peers: Sequence[Participant]) -> Shards:
        """Return the shards that the node may start, if no live node claims them."""
        self._note_arrivals(standing, peers)
        if not (standing.may_keep and standing.holders):
            self._seen = {}  # without a lease, this side's shards may have moved to the other
            return ALL_SHARDS if standing.may_start else 0
        claims = [own, *(other.claim for other in peers if self._is_current(other))]
        running = union(claim.running | claim.stopping for claim in claims) if standing.may_start else 0
        self._seen = {node_id: self._seen.get(node_id, 0) | running for node_id in standing.holders}
        held = union(self._claimed(records) & ~self._seen[one] for one, records in standing.holders.items())
        return ~held if standing.may_start else 0

    def _note_arrivals(self, standing: Standing, peers: Sequence[Participant]) -> None:
        before = self._stale_versions
        if not standing.holders:
            self._stale_versions = None
        elif before is None:
            self._stale_versions = dict.fromkeys(peer.node_id for peer in peers)
        else:
            self._stale_versions = {
                peer.node_id: before.get(peer.node_id, peer.claim.version) for peer in peers
            }

    def _is_current(self, peer: Participant) -> bool:
        stale_version = (self._stale_versions or {}).get(peer.node_id)
        return not peer.is_suspect and peer.claim.version != stale_version

    def _claimed(self, records: ClaimRecords | None) -> Shards:
        if records is None:
            return ALL_SHARDS
        claim = decode_claim(records[self._job_id]) if self._job_id in records else None
        if claim is None or not claim.claimed:
            return 0
        # Shards mean something else under other arguments.
        return claim.claimed if claim.arguments == self._arguments else ALL_SHARDS
