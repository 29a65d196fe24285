"""Properties of the assignment of shards."""

from itertools import combinations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossipgroups.jobs.rules.balance import Candidate, Tier, assign
from gossipgroups.jobs.rules.job import MAX_SHARDS, Arguments
from gossipgroups.jobs.rules.record import Claim, shards_in

ARGUMENTS = Arguments(shards=0)


def divide(count, claims):
    return list(assign(count, tuple(Candidate(claim.running, claim.waiting) for claim in claims)))


def shares(count, *candidates, ties_by_rank=False):
    return [bits.bit_count() for bits in assign(count, candidates, ties_by_rank=ties_by_rank)]


@st.composite
def conflicting_claims(draw):
    """Any claims, as after a partition."""
    count = draw(st.integers(1, 40) | st.just(MAX_SHARDS))
    bitmaps = st.integers(0, 2**count - 1)
    claim = st.builds(Claim, st.just(ARGUMENTS), waiting=bitmaps, running=bitmaps, stopping=bitmaps)
    return count, draw(st.lists(claim, min_size=1, max_size=9))


@st.composite
def disjoint_claims(draw):
    members = draw(st.integers(1, 6))
    owners = draw(st.lists(st.integers(-1, members - 1), min_size=1, max_size=24))  # -1 is a free shard
    bitmaps = (sum(1 << s for s, owner in enumerate(owners) if owner == index) for index in range(members))
    return len(owners), [Claim(ARGUMENTS, running=bits) for bits in bitmaps]


def test_no_candidates_get_no_shards():
    assert divide(8, []) == []


@pytest.mark.long
@given(conflicting_claims() | disjoint_claims())
def test_assignment_is_a_balanced_partition(case):
    count, claims = case
    assignment = divide(count, claims)
    assert sorted(shard for bits in assignment for shard in shards_in(bits)) == list(range(count))
    shares = [bits.bit_count() for bits in assignment]
    assert len(shares) == len(claims)
    assert max(shares) - min(shares) <= 1


@given(disjoint_claims())
def test_assignment_makes_the_fewest_moves(case):
    count, claims = case
    assignment = divide(count, claims)
    moves = sum((claim.running & ~bits).bit_count() for claim, bits in zip(claims, assignment, strict=True))
    minimum, remainder = divmod(count, len(claims))
    assert moves == min(
        sum(max(0, claim.running.bit_count() - minimum - (i in larger)) for i, claim in enumerate(claims))
        for larger in combinations(range(len(claims)), remainder)
    )


@given(disjoint_claims(), st.randoms(use_true_random=True))
def test_assignment_is_stable_while_members_act_on_it(case, rng):
    """Members stop, release, claim and start single shards in any order, and the target never moves."""
    count, claims = case
    target = divide(count, claims)
    while actions := list(next_claims(claims, target)):
        index, claims[index] = rng.choice(actions)
        assert divide(count, claims) == target
    assert [claim.running for claim in claims] == target


def next_claims(claims, target):
    taken = sum(claim.claimed for claim in claims)
    for index, (claim, assigned) in enumerate(zip(claims, target, strict=True)):
        for source, destination, bits in (
            ("running", "stopping", claim.running & ~assigned),
            ("stopping", None, claim.stopping),
            (None, "waiting", assigned & ~taken),
            ("waiting", "running", claim.waiting),
        ):
            for shard in shards_in(bits):
                flipped = {name: getattr(claim, name) ^ 1 << shard for name in (source, destination) if name}
                yield index, claim._replace(**flipped)


def test_conflict_goes_to_a_running_claim_before_a_better_ranked_waiting_one():
    claims = [Claim(ARGUMENTS, waiting=1), Claim(ARGUMENTS, running=1), Claim(ARGUMENTS, running=1)]
    assert divide(1, claims) == [0, 1, 0]


def test_waiting_shard_stays_with_its_first_claimant():
    assert assign(2, (Candidate(), Candidate(waiting=0b01), Candidate(waiting=0b01))) == (0b10, 0b01, 0)


def test_candidate_keeps_its_running_shards_first_and_then_those_that_it_waits_for():
    assert assign(2, (Candidate(running=0b10, waiting=0b01), Candidate())) == (0b10, 0b01)
    assert assign(3, (Candidate(running=0b001, waiting=0b100), Candidate())) == (0b101, 0b010)


def test_conflict_goes_to_the_highest_epoch():
    assert assign(1, (Candidate(running=1, epoch=4), Candidate(running=1, epoch=5))) == (0, 1)
    assert assign(1, (Candidate(running=1), Candidate(running=1, epoch=1))) == (0, 1)


def test_shares_follow_weights_and_limits():
    assert shares(12, Candidate(limit=2), Candidate(weight=4), Candidate()) == [2, 8, 2]
    assert shares(12, Candidate(limit=2), Candidate(limit=3)) == [2, 3]


@pytest.mark.parametrize("tier", [Tier.NEW, Tier.FAILED])
def test_lower_tier_keeps_a_fair_share_and_gains_only_what_nobody_else_can_take(tier):
    assert shares(8, Candidate(running=0b1, tier=tier), Candidate()) == [1, 7]
    assert shares(8, Candidate(running=0b111111, tier=tier), Candidate()) == [4, 4]
    assert shares(8, Candidate(running=0b1, tier=tier), Candidate(limit=5)) == [3, 5]


def test_steady_candidate_gains_at_most_twice_its_share_while_a_new_one_has_room():
    new = [Candidate(tier=Tier.NEW)] * 5
    assert shares(60, Candidate(), *new) == [20, 8, 8, 8, 8, 8]
    assert shares(60, Candidate(running=2**30 - 1), *new) == [30, 6, 6, 6, 6, 6]
    assert shares(60, Candidate(), *[Candidate(tier=Tier.NEW, limit=1)] * 5) == [55, 1, 1, 1, 1, 1]
    assert shares(60, Candidate(), *[Candidate(tier=Tier.FAILED)] * 5) == [60, 0, 0, 0, 0, 0]


def test_failed_candidates_do_not_lower_the_cap():
    new, failed = [Candidate(tier=Tier.NEW)] * 5, [Candidate(tier=Tier.FAILED)] * 6
    assert shares(60, Candidate(), *new, *failed) == [20, *[8] * 5, *[0] * 6]


def test_failed_candidate_beyond_the_cap_does_not_gain_like_a_new_one():
    failed, small = Candidate(running=2**10 - 1, tier=Tier.FAILED), [Candidate(tier=Tier.NEW, limit=1)] * 9
    assert shares(40, failed, Candidate(tier=Tier.NEW), *small) == [10, 21, *[1] * 9]


def test_gains_are_not_capped_without_a_new_candidate():
    small = [Candidate(limit=1)] * 8
    assert shares(40, Candidate(running=2**40 - 1), Candidate(), *small) == [16, 16, *[1] * 8]


def test_suspect_keeps_exactly_what_it_holds():
    assert shares(8, Candidate(running=0b111111, tier=Tier.SUSPECT), Candidate()) == [6, 2]
    assert shares(8, Candidate(running=0b1, tier=Tier.SUSPECT), Candidate(limit=1)) == [1, 1]


def test_yielding_holder_leaves_ties_to_a_better_rank():
    assert shares(1, Candidate(), Candidate(running=1)) == [0, 1]
    assert shares(1, Candidate(), Candidate(running=1), ties_by_rank=True) == [1, 0]


@st.composite
def unequal_candidates(draw):
    count, claims = draw(disjoint_claims())
    options = st.tuples(st.just(0), st.just(0), st.sampled_from(Tier), st.integers(1, 4), st.integers(0, 6))
    return count, [Candidate(claim.running, *draw(options)) for claim in claims]


@pytest.mark.long
@given(unequal_candidates(), st.randoms(use_true_random=True))
def test_unequal_candidates_reach_their_assignment_without_taking_back_a_shard(case, rng):
    count, candidates = case
    released = [0] * len(candidates)
    for _ in range(4 * count):
        target, taken = assign(count, tuple(candidates)), sum(one.running for one in candidates)
        moves = [
            (index, 1 << shard)
            for index, one in enumerate(candidates)
            for shard in shards_in(one.running & ~target[index] | target[index] & ~taken)
        ]
        if not moves:
            break
        index, bit = rng.choice(moves)
        assert not released[index] & bit
        released[index] |= candidates[index].running & bit
        candidates[index] = candidates[index]._replace(running=candidates[index].running ^ bit)
    assert not moves
