"""Properties of the assignment of shards."""

from itertools import combinations

from hypothesis import given
from hypothesis import strategies as st

from gossipgroups.claims.balance import assign
from gossipgroups.claims.job import MAX_SHARDS
from gossipgroups.claims.record import Claim, shards_in

ARGUMENTS = (0, 0, 0, 0)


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
    assert assign(8, []) == []


@given(conflicting_claims() | disjoint_claims())
def test_assignment_is_a_balanced_partition(case):
    count, claims = case
    assignment = assign(count, claims)
    assert sorted(shard for bits in assignment for shard in shards_in(bits)) == list(range(count))
    shares = [bits.bit_count() for bits in assignment]
    assert len(shares) == len(claims)
    assert max(shares) - min(shares) <= 1


@given(disjoint_claims())
def test_assignment_makes_the_fewest_moves(case):
    count, claims = case
    assignment = assign(count, claims)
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
    target = assign(count, claims)
    while actions := list(next_claims(claims, target)):
        index, claims[index] = rng.choice(actions)
        assert assign(count, claims) == target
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
    assert assign(1, claims) == [0, 1, 0]
