"""Chooses the cohort that may run, when a job's callers pass different arguments."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection

from gossipgroups.jobs.rules.job import Arguments
from gossipgroups.jobs.rules.record import Claim


def leading_arguments(claims: Collection[Claim], contends: Callable[[Claim], object]) -> Arguments | None:
    """Return the arguments of the contending claim whose cohort already runs, or else of one that can.

    After a partition, several may run. The one that runs on the most members stays, and then the one with the
    highest epoch, so a member that was away yields.
    """
    voters = Counter(claim.arguments for claim in claims)
    runners = Counter(claim.arguments for claim in claims if claim.running)
    # If two cohorts applied different rules, both could keep running.
    counts_votes = not any(claim.is_legacy for claim in claims)  # until 0.3.0
    is_ranked = counts_votes and all(claim.ranks_cohorts for claim in claims)  # until 0.5.0

    def order(claim: Claim) -> tuple[bool, bool, tuple[int, ...], Arguments]:
        lacks_quorum = counts_votes and voters[claim.arguments] < claim.arguments.quorum
        rank = (-runners[claim.arguments], -claim.epoch) if is_ranked and claim.running else ()
        return not claim.running, lacks_quorum, rank, claim.arguments

    contenders = [claim for claim in claims if contends(claim) or (is_ranked and claim.running)]
    return min(contenders, key=order).arguments if contenders else None
