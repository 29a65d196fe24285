"""The queue in which nodes share `max_moves`."""

import pytest

from gossipgroups.jobs.rules.job import Job
from gossipgroups.jobs.rules.moves import allowed_moves, next_place
from gossipgroups.jobs.rules.record import UNQUEUED
from tests.jobs.rules.stepping import peer, suspect

JOB = Job("g", b"", 8)
OWN = peer(JOB, b"own", running=0b1111_0000)


def drain(name, place, **fields):
    return peer(JOB, name, is_candidate=False, drain=place, **fields)


@pytest.mark.parametrize(("max_moves", "allowed"), [(5, 2), (3, 0), (1, 0)])
def test_shards_that_load_or_have_not_started_use_up_moves(max_moves, allowed):
    cohort = [OWN, peer(JOB, running=0b0011, loading=1)]
    assert allowed_moves(b"own", cohort, {b"own": 0b1111_0000, b"peer": 0b1111}, max_moves) == allowed


def test_surplus_of_a_better_ranked_candidate_moves_first():
    other, targets = peer(JOB, running=0b1111), {b"peer": 0b0001}
    assert allowed_moves(b"own", [other, OWN], targets, 5) == 2
    assert allowed_moves(b"own", [OWN, other], targets, 5) == 5


def test_drains_move_before_candidates_and_in_the_order_of_their_places():
    cohort = [OWN, drain(b"second", 2, running=0b1100), drain(b"first", 1, running=0b0001)]
    assert [allowed_moves(name, cohort, {}, 4) for name in (b"first", b"second", b"own")] == [4, 3, 1]


@pytest.mark.parametrize("other", [suspect(JOB, running=0b11), drain(b"waits", UNQUEUED, running=0b11)])
def test_node_that_would_not_use_its_turn_is_skipped(other):
    assert allowed_moves(b"own", [other, OWN], {}, 2) == 2


@pytest.mark.parametrize(
    ("places", "place"), [([], 1), ([0, UNQUEUED], 1), ([3, UNQUEUED, 1], 4), ([UNQUEUED - 1], UNQUEUED - 1)]
)
def test_drain_queues_behind_those_that_have_stopped_waiting(places, place):
    assert next_place([drain(b"%d" % taken, taken) for taken in places]) == place
