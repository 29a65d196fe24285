"""Members that run several jobs pass on their ties without needless restarts, and within `max_moves`."""

from itertools import accumulate, product

import pytest

from gossipgroups.jobs.rules.claimant import STABLE_TIME, Claimant
from gossipgroups.jobs.rules.division import Division
from gossipgroups.jobs.rules.job import Job
from gossipgroups.jobs.rules.record import Claim, Participant, union
from tests.jobs.rules.stepping import CANDIDATE

MEMBERS = 4


def with_shares(job, shares, weights):
    """Return a cohort, in order of rank, whose members run these numbers of shards."""
    cohort = []
    for rank, (share, end, weight) in enumerate(zip(shares, accumulate(shares), weights, strict=True)):
        claim = Claim(job.arguments, is_candidate=True, running=2**end - 2 ** (end - share), weight=weight)
        cohort.append(Participant(b"%d" % rank, rank, claim))
    return cohort


def after_deciding(job, member, cohort, **conditions):
    """Return the member after it has given up shards, without having seen what the others give up."""
    claimant = Claimant(job, member.node_id, member.distance, 1, 0.0)
    claimant.claim = member.claim
    claimant.tokens.draw(member.claim.running, 1, 0.0)
    local = CANDIDATE._replace(weight=member.claim.weight, **conditions)
    for now in (0.0, STABLE_TIME):
        claimant.step([other for other in cohort if other != member], local, now)
    return member._replace(claim=claimant.claim)


def shares_after_moves(job, shares, weights, yielders, max_moves):
    """Let all members decide at once, and check their moves."""
    cohort = with_shares(job, shares, weights)
    decided = [
        after_deciding(job, member, cohort, may_yield=may_yield, max_moves=max_moves)
        for member, may_yield in zip(cohort, yielders, strict=True)
    ]
    kept = [member.claim.running.bit_count() for member in decided]
    targets = Division(job.shards, decided).targets()
    free = ~union(member.claim.running for member in decided)
    result = tuple((one.claim.running | (targets[one.node_id] & free)).bit_count() for one in decided)
    assert job.shards - sum(kept) <= (max_moves or job.shards)
    for before, during, after in zip(shares, kept, result, strict=True):
        assert during == min(before, after), f"a member restarts its own shard between {shares} and {result}"
    return result


@pytest.mark.long
@pytest.mark.parametrize("max_moves", [None, 1, 2])
@pytest.mark.parametrize("weights", [(1, 1, 1, 1), (1, 1, 3, 1), (2, 1, 1, 2)])
def test_simultaneous_decisions_agree_in_every_division(weights, max_moves):
    for shares in filter(any, product(range(3), repeat=MEMBERS)):
        for yielders in product((False, True), repeat=MEMBERS):
            shares_after_moves(Job("g", b"", sum(shares)), shares, weights, yielders, max_moves)


@pytest.mark.parametrize("max_moves", [None, 1])
def test_ties_end_up_with_the_best_ranked_members(max_moves):
    for shares in filter(any, product(range(3), repeat=MEMBERS)):
        job, result = Job("g", b"", sum(shares)), shares
        for _ in range(job.shards):
            result = shares_after_moves(job, result, [1] * MEMBERS, [True] * MEMBERS, max_moves)
        each, ties = divmod(job.shards, MEMBERS)
        assert result == (each + 1,) * ties + (each,) * (MEMBERS - ties)
