"""While nothing else changes, a node's claim stops changing. Otherwise its gossip loop would spin."""

from itertools import product
from random import Random

import pytest

from gossipgroups.jobs.rules.claimant import STABLE_TIME, Claimant
from gossipgroups.jobs.rules.job import Job
from gossipgroups.jobs.rules.record import UNQUEUED, Participant, bitmap_of
from tests.jobs.rules.stepping import CANDIDATE, peer

pytestmark = pytest.mark.long

COUNT = 3
MAX_STEPS = 8
"""Each step can claim, start, cancel or release shards, so this is twice the longest useful sequence."""


def settles(job, others, local):
    claimant = Claimant(job, b"own", 1.0, 1, 0.0)
    for _ in range(MAX_STEPS):
        before = claimant.claim
        claimant.step(others, local._replace(converged=before.version, busy=before.running), STABLE_TIME)
        if claimant.claim == before:
            return True
    return False


def peers_of(job):
    """Yield a candidate and a draining node, with each way in which they can hold the shards."""
    for holders in product(("nobody", "running", "waiting", "draining"), repeat=COUNT):
        running, waiting, draining = (
            bitmap_of(shard for shard, holder in enumerate(holders) if holder == kind)
            for kind in ("running", "waiting", "draining")
        )
        drain = peer(job, b"drain", is_candidate=False, drain=UNQUEUED, running=draining)
        for penalty, limit in product((0, 1, 3), (0, 1, 2)):
            yield [peer(job, running=running, waiting=waiting, penalty=penalty, limit=limit), drain]


@pytest.mark.parametrize("limit", [None, 1, 2])
@pytest.mark.parametrize("penalty", [0, 2])
def test_claim_settles_with_any_shards_in_backoff(penalty, limit):
    job = Job("g", b"", COUNT, limit=limit)
    for others, resting in product(peers_of(job), range(2**COUNT)):
        assert settles(job, others, CANDIDATE._replace(penalty=penalty, resting=resting)), (others, resting)


def settle_together(random):
    """Let members in backoff step at the same time, as all do in an outage. Return whether they settle."""
    count, size = random.randint(2, 12), random.randint(2, 4)
    job = Job("g", b"", count, limit=random.choice([None, count // 2]))
    members = {}
    for rank in range(size):
        resting = bitmap_of(shard for shard in range(count) if random.random() < 0.9)
        local = CANDIDATE._replace(penalty=random.choice([0, 1, 1, 1, 2, 3]), resting=resting)
        claimant = Claimant(job, bytes([rank]), rank, 1, 0.0)
        waiting = bitmap_of(shard for shard in range(count) if random.randrange(size) == 0)
        claimant.claim = claimant.claim._replace(is_candidate=True, penalty=local.penalty, waiting=waiting)
        members[rank] = claimant, local
    for turn in range(4 * count):
        seen = {rank: Participant(bytes([rank]), rank, one.claim) for rank, (one, _) in members.items()}
        for rank, (claimant, local) in members.items():
            others = [other for other in seen.values() if other is not seen[rank]]
            for _ in range(2):  # a node steps again after each release, before it hears from its peers
                conditions = local._replace(converged=seen[rank].claim.version, busy=claimant.claim.running)
                claimant.step(others, conditions, STABLE_TIME + turn)
        if turn > 1 and all(one.claim == seen[rank].claim for rank, (one, _) in members.items()):
            return True
    return False


def test_members_in_backoff_do_not_keep_exchanging_shards():
    assert [seed for seed in range(300) if not settle_together(Random(seed))] == []
