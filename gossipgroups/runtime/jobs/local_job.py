"""One job on this node: connects the application's calls to the claim rules."""

from __future__ import annotations

from collections.abc import Collection
from math import inf
from typing import NamedTuple

from gossipgroups.claims.claimant import STABLE_TIME, Claimant, Conditions
from gossipgroups.claims.job import Job
from gossipgroups.claims.majority import MajorityClaimant
from gossipgroups.claims.record import Participant, shards_in
from gossipgroups.logs import logger
from gossipgroups.ownership import distance
from gossipgroups.protocol.ids import NodeId, decode_name
from gossipgroups.runtime.jobs.calls import Grant, Offer, Release
from gossipgroups.runtime.jobs.writer import ClaimWriter

RETENTION = 600.0
"""Seconds for which a node remembers that its job returned or raised, once no other member waits for it."""
WARN_AFTER = 10.0
WARN_INTERVAL = 3600.0
"""Seconds before a job's problem is first logged, and between reminders."""


class Standing(NamedTuple):
    """This node's position in a job's group."""

    is_member: bool
    is_preferred: bool = False
    """Whether it is the rendezvous owner of a single job."""
    legacy_owner: str | None = None
    """The rendezvous owner of a single job, if it runs a release that ignores claims."""
    is_paused: bool = False
    """Whether it may run no job, because its lease has expired or it may not have met the cluster yet."""


class LocalJob:
    """The calls, grants and claim of one job."""

    def __init__(
        self, job: Job, member: str, node_id: NodeId, writer: ClaimWriter, version: int, now: float
    ) -> None:
        self.job = job
        self.writer = writer
        self.offers: dict[Offer, dict[int, Grant]] = {}
        """The active calls, each with its unrevoked grants. A shard that has returned keeps its grant."""
        self.unreleased: set[Grant] = set()
        self.deadline = now
        rank = node_id, distance(job.key, member), version, now
        self.claimant: Claimant = (
            Claimant(job, *rank) if job.majority is None else MajorityClaimant(job, job.majority, *rank)
        )
        self._member = member
        self._returned_at: float | None = None
        """When a single job returned. It stays with this node, so that the other members do not repeat it."""
        self._has_raised = False
        self._penalty = 0
        self._forget_at = -inf
        self._was_member = False
        self._has_waiters = False
        self._ending = 0
        """Shards whose grant was revoked and has not been released."""
        self._obstacle: str | None = None
        self._warn_at = inf

    @property
    def is_finished(self) -> bool:
        """Whether nothing is left to do or to remember."""
        return self.deadline == inf and not (
            self.is_active or self.writer.has_record or self.writer.in_flight
        )

    @property
    def is_active(self) -> bool:
        """Whether the job has calls or claims."""
        return bool(self.offers or self.claimant.claim.claimed)

    @property
    def is_running(self) -> bool:
        """Whether this is a single job that runs here now."""
        return self.job.shards is None and bool(self.offers and self.claimant.claim.running)

    def add(self, offer: Offer, now: float) -> None:
        """Add a call. Concurrent calls share the claim, and each runs its own function."""
        if not (self.is_active or self.writer.has_record):
            self.claimant.rejoin(now)
        self.offers[offer] = {}
        self._returned_at = None

    def withdraw(self, offer: Offer) -> None:
        """Remove a call and revoke its grants."""
        for grant in self.offers.pop(offer, {}).values():
            grant.revoked.set_result(None)
        self.unreleased.difference_update(offer.take_grants())  # these will never start

    def refuse(self, error: BaseException) -> None:
        """Fail all calls, and give up a job that has returned."""
        for offer in list(self.offers):
            offer.fail(error)
            self.withdraw(offer)
        self._returned_at = None

    def release(self, call: Release, now: float) -> None:
        """Record the end of a granted job."""
        self.unreleased.discard(call.grant)
        if call.outcome == "raised":
            self._has_raised, self._forget_at = True, now + RETENTION
            self.withdraw(call.offer)
        elif call.outcome == "returned" and self.job.shards is None:
            if call.offer in self.offers and not call.grant.revoked.done():
                self._returned_at, self._forget_at = now, now + RETENTION
            self.withdraw(call.offer)

    def step(self, others: Collection[Participant], standing: Standing, may_yield: bool, now: float) -> None:
        """Apply the rules, and start and cancel jobs accordingly."""
        self.deadline, has_raised = inf, self._has_raised
        self._remember(others, now)
        has_caller = bool(self.offers) or self._returned_at is not None
        if has_raised and not any(self.offers.values()):
            # Give up the claim, even if the caller has already retried.
            has_caller, self.deadline = False, now
        busy = self._ending = 0
        for grant in self.unreleased:
            busy |= 1 << grant.shard
            self._ending |= grant.revoked.done() << grant.shard
        local = Conditions(
            is_candidate=has_caller
            and standing.is_member
            and not (standing.is_paused or standing.legacy_owner),
            busy=busy,
            converged=self.writer.converged,
            is_preferred=standing.is_preferred,
            may_yield=may_yield,
            # The delay saves two writes per call if the application calls again immediately.
            has_returned=self._returned_at is not None and self._is_due(self._returned_at + STABLE_TIME, now),
            penalty=self._penalty,
        )
        self.claimant.step(others, local, now)
        running = self.claimant.claim.running
        if self._returned_at is not None and not running:
            self._returned_at, self.deadline = None, now
        for offer, grants in self.offers.items():
            self._grant(offer, grants, running)
        self._warn_if_blocked(standing, now)
        if self.is_active:
            self.deadline = min(self.deadline, self.claimant.deadline)

    def _remember(self, others: Collection[Participant], now: float) -> None:
        """Rank a failed job behind the other candidates, and expire what is known of earlier calls."""
        penalties = [other.claim.penalty for other in others if other.claim.is_candidate]
        if self._has_raised:
            self._has_raised, self._penalty = False, min(1 + max(penalties, default=0), 2**32 - 1)
        had_waiters, self._has_waiters = self._has_waiters, bool(penalties)
        if self._returned_at is not None and (had_waiters or self._has_waiters):
            self._forget_at = inf if self._has_waiters else now + RETENTION
        is_remembered = self._returned_at is not None or (self._penalty and not self.offers)
        if is_remembered and self._is_due(self._forget_at, now):
            self._returned_at, self._penalty = None, 0
        if self._returned_at is None and self._forget_at == inf:
            self._forget_at = now + RETENTION

    def _grant(self, offer: Offer, grants: dict[int, Grant], running: int) -> None:
        for shard, grant in list(grants.items()):
            # The caller revokes a grant itself if this loop is late to renew it.
            if not running >> shard & 1 or (grant.revoked.done() and grant not in self.unreleased):
                grants.pop(shard).revoked.set_result(None)
        # A call that replaces a cancelled one inherits its claim, but must still wait for its cleanup.
        ready = shards_in(running & ~self._ending)
        new = {shard: Grant(shard, offer.thread) for shard in ready if shard not in grants}
        grants.update(new)
        if self.job.majority is not None:
            for shard, grant in grants.items():
                grant.expires_at = self.claimant.lease_end(shard)
        if new:
            self.unreleased.update(new.values())
            offer.grants.extend(new.values())
            offer.wake()

    def _warn_if_blocked(self, standing: Standing, now: float) -> None:
        obstacle = self._find_obstacle(standing)
        if obstacle != self._obstacle:
            self._obstacle, self._warn_at = obstacle, inf if obstacle is None else now + WARN_AFTER
        if self._is_due(self._warn_at, now):
            self._warn_at = now + WARN_INTERVAL
            self.deadline = min(self.deadline, self._warn_at)
            logger.warning(
                "coordinator %(coordinator)r: job %(job)r of group %(group_id)r needs attention: %(why)s",
                coordinator=self._member,
                job=decode_name(self.job.key),
                group_id=self.job.group,
                why=obstacle,
            )

    def _find_obstacle(self, standing: Standing) -> str | None:
        self._was_member |= standing.is_member
        if self.claimant.claim.stopping or self._ending:
            return "it was cancelled but has not ended, so no other member can start it; check its cleanup"
        if not self.offers:
            return None
        if not self._was_member:  # leaving the group later is a way to drain a member
            return "this member is not in the group; check the group id, and call join_group"
        if standing.legacy_owner is not None:
            return (
                f"its owner {standing.legacy_owner!r} runs an older release, and may not offer the job; "
                "upgrade that member"
            )
        return self.claimant.obstacle

    def _is_due(self, when: float, now: float) -> bool:
        """Return whether a time has come, and otherwise schedule a step for it."""
        if now < when:
            self.deadline = min(self.deadline, when)
        return now >= when
