"""The state machine of one node's claims on one job.

Each shard cycles through free, waiting, running and stopping:

1. A candidate claims a shard that `assign` gives it and that no live node claims.
2. It starts the shard once that claim has converged, if it still sees no other claim.
3. It cancels the shard if it stops being a candidate, if another node wins a conflict after a partition, or
   to restore the balance.
4. It drops the claim only when the job has ended.
"""

from __future__ import annotations

from collections.abc import Iterable
from math import inf
from operator import attrgetter
from typing import NamedTuple

from gossipgroups.claims.balance import assign
from gossipgroups.claims.job import Job
from gossipgroups.claims.record import Claim, Participant, shards_in
from gossipgroups.protocol.ids import NodeId

STABLE_TIME = 1.0
"""Seconds for which the candidates must be unchanged before shards move, and for which a new call waits for
other members' calls. Members that start together then cause no moves.
"""


class Conditions(NamedTuple):
    """What the rules need to know about the local process."""

    is_candidate: bool
    """Whether it has a call, is a member of the job's group and is not stopping."""
    busy: int = 0
    """Shards whose job has been started and has not ended."""
    converged: int = 0
    """The latest version of its claim that converged before the other claims were read."""
    is_preferred: bool = False
    """Whether it is the rendezvous owner of a single job, which need not wait for other members' calls."""
    may_yield: bool = False
    """Whether it runs several single jobs, and should hand this one to a better ranked candidate."""
    has_returned: bool = False
    penalty: int = 0


class Claimant:
    """Decides which shards a node claims and runs. After each `step`, publish `claim` if it has changed.

    `version` must exceed that of every claim that the node has published for this job.
    """

    def __init__(self, job: Job, node_id: NodeId, distance: float, version: int, now: float) -> None:
        self.claim: Claim = Claim(job.arguments, version=version)
        self.deadline: float = now
        """When `step` must be called even if nothing changes."""
        self.obstacle: str | None = None
        """Why the node cannot start the shards that it waits for, if it is a candidate."""
        self._count = job.shards or 1
        self._is_single = job.shards is None
        self._node_id = node_id
        self._distance = distance
        self._claim_at = now + STABLE_TIME
        self._rebalance_at = now
        self._candidates: set[NodeId] = set()
        self._claimed_in: dict[int, int] = {}
        """For each claimed shard, the version since which it has been claimed without interruption."""

    def rejoin(self, now: float) -> None:
        """Take part again after a time without a published claim."""

    def lease_end(self, shard: int) -> float:
        """Return when a running shard must be cancelled, unless a later `step` extends that."""
        return inf

    def step(self, others: Iterable[Participant], local: Conditions, now: float) -> None:
        """Update `claim`, given the valid claims of all other live nodes."""
        old = self.claim
        own = old._replace(is_candidate=local.is_candidate, penalty=local.penalty)
        everyone = sorted([*others, Participant(self._node_id, self._distance, own)], key=attrgetter("rank"))
        cohort = [other for other in everyone if other.claim.arguments == own.arguments]
        peers = [other for other in cohort if other.node_id != self._node_id]
        self.deadline, self.obstacle = inf, None

        claimed_elsewhere = running_elsewhere = 0
        for other in peers:
            claimed_elsewhere |= other.claim.claimed
            running_elsewhere |= other.claim.running
        assigned, surplus = self._plan(cohort, local, now)
        may_start, must_stop = self._permission(peers, local, now)
        if not local.is_candidate:
            must_stop = -1
        elif len(cohort) < len(everyone):
            # Shards mean something else under other arguments, so only one cohort may run at a time.
            if any(other.claim.claimed for other in everyone if other.claim.arguments != own.arguments):
                claimed_elsewhere = -1
            if _leading_arguments(everyone) != own.arguments:
                assigned, must_stop = 0, -1
                self.obstacle = "other members pass a different shard count or majority; make them equal"

        cancelled = old.running & (must_stop | surplus | running_elsewhere & ~assigned)
        waiting = old.waiting & assigned
        started = waiting & may_start & ~claimed_elsewhere
        new = own._replace(
            has_returned=local.has_returned,
            waiting=waiting & ~started,
            running=old.running & ~cancelled | started,
            stopping=(old.stopping | cancelled) & local.busy,
        )
        added = 0
        if local.is_preferred or self._is_due(self._claim_at, now):
            added = assigned & ~(claimed_elsewhere | old.claimed)
        self._claimed_in.update(dict.fromkeys(shards_in(added), old.version + 1))
        new = self._complete(new._replace(waiting=new.waiting | added), added, peers, now)
        if new != old:
            self.claim = new._replace(version=old.version + 1)
            if new.running != old.running or old.claimed & ~new.claimed:
                self.deadline = now  # the assignment depends on this node's claim too

    def _plan(self, cohort: list[Participant], local: Conditions, now: float) -> tuple[int, int]:
        """Return the shards that are assigned to this node, and those that it should hand over now."""
        candidates = [other for other in cohort if other.claim.is_candidate]
        node_ids = [other.node_id for other in candidates]
        if set(node_ids) != self._candidates:
            self._candidates, self._rebalance_at = set(node_ids), now + STABLE_TIME
        if not local.is_candidate:
            return 0, 0
        index = node_ids.index(self._node_id)
        assigned = assign(self._count, [other.claim for other in candidates])[index]
        surplus = self.claim.running & ~assigned
        if self._is_single and local.may_yield and index > 0:
            surplus = self.claim.running
        return assigned, surplus if surplus and self._is_due(self._rebalance_at, now) else 0

    def _permission(self, peers: list[Participant], local: Conditions, now: float) -> tuple[int, int]:
        """Return the waiting shards that may start unless another node claims them, and those to cancel."""
        waiting = self.claim.waiting
        confirmed = sum(1 << s for s in shards_in(waiting) if self._claimed_in[s] <= local.converged)
        if waiting & ~confirmed:
            self.obstacle = "its claim does not converge; run `gossipgroups check`"
        return confirmed, 0

    def _complete(self, claim: Claim, added: int, peers: list[Participant], now: float) -> Claim:
        """Let a subclass add to the next claim. `added` are the newly claimed shards."""
        return claim

    def _is_due(self, when: float, now: float) -> bool:
        """Return whether a time has come, and otherwise schedule a step for it."""
        if now < when:
            self.deadline = min(self.deadline, when)
        return now >= when


def _leading_arguments(everyone: list[Participant]) -> tuple[int, ...]:
    """Return the arguments of the cohort that may run: preferably one that already does."""
    claims = [other.claim for other in everyone if other.claim.is_candidate]
    return min((not claim.running, claim.arguments) for claim in claims)[1]
