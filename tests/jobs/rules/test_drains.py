"""When a draining node gives up its shards, stepped by hand."""

import pytest

from gossipgroups import Majority
from gossipgroups.jobs.rules.claimant import Claimant, Conditions
from gossipgroups.jobs.rules.job import DrainTimes, Job
from gossipgroups.jobs.rules.record import UNQUEUED
from tests.jobs.rules.stepping import SHARDS, holding, peer, running, suspect

DRAINING = Conditions(is_candidate=False, busy=0b1111, drain_at=30.0)


def test_drain_without_a_replacement_queues_a_second_before_its_wait_ends():
    claimant, _ = running(SHARDS)
    claimant.step([], DRAINING, 5.0)
    assert (claimant.claim.drain, claimant.deadline) == (UNQUEUED, 29.0)
    claimant.step([], DRAINING, 29.0)
    assert (claimant.claim.drain, claimant.claim.running, claimant.deadline) == (1, 0b1111, 30.0)
    claimant.step([], DRAINING, 30.0)
    assert (claimant.claim.drain, claimant.claim.stopping) == (1, 0b1111)


def test_node_that_has_drained_claims_and_reports_nothing():
    claimant, _ = running(SHARDS)
    for _ in range(2):
        claimant.step([], DRAINING._replace(busy=0), 30.0)
    assert (claimant.claim.claimed, claimant.obstacle) == (0, None)


def test_call_that_drains_from_its_start_waits_for_no_replacement():
    claimant = Claimant(Job("g", b"", 4, Majority(3)), b"own", 1.0, 1, 0.0)
    claimant.step([], DRAINING._replace(busy=0), 0.0)
    assert not claimant.is_needed


def test_drain_ends_its_wait_once_the_replacement_is_stable():
    claimant, _ = running(SHARDS)
    claimant.step([peer(SHARDS)], DRAINING, 5.0)
    assert (claimant.claim.running, claimant.deadline) == (0b1111, 6.0)
    claimant.step([peer(SHARDS)], DRAINING, 6.0)
    assert claimant.claim.stopping == 0b1111


@pytest.mark.parametrize(
    "other", [suspect(SHARDS), peer(SHARDS, b"new", is_new=True), peer(SHARDS, b"abstains", refused=0b1111)]
)
def test_neither_an_old_peer_nor_an_unproven_one_is_a_replacement(other):
    old = peer(SHARDS, running=0b0011)
    claimant, _ = holding(SHARDS, [old])
    for now in (5.0, 10.0):
        claimant.step([old, other], DRAINING, now)
    assert (claimant.claim.running, claimant.claim.drain) == (0b1100, UNQUEUED)


def test_drain_does_not_wait_for_a_member_that_left_before_it():
    claimant, local = running(SHARDS)
    claimant.step([peer(SHARDS)], local, 2.0)
    claimant.step([], local, 2.5)
    for now in (5.0, 6.0):
        claimant.step([peer(SHARDS)], DRAINING, now)
    assert claimant.claim.stopping == 0b1111


def test_drain_waits_again_if_one_of_two_new_members_disappears():
    claimant, _ = running(SHARDS)
    claimant.step([peer(SHARDS), peer(SHARDS, b"brief")], DRAINING, 5.0)
    for now in (5.5, 10.0):
        claimant.step([peer(SHARDS)], DRAINING, now)
    assert claimant.claim.running == 0b1111


def test_drain_gives_up_its_place_if_the_replacement_disappears():
    claimant, _ = running(SHARDS)
    earlier = peer(SHARDS, b"earlier", is_candidate=False, drain=3)
    claimant.step([earlier, peer(SHARDS)], DRAINING, 5.0)
    assert claimant.claim.drain == 4
    claimant.step([earlier], DRAINING, 5.5)
    assert claimant.claim.drain == UNQUEUED


@pytest.mark.parametrize(("max_moves", "at_once", "later"), [(None, 0b1111, 0b1111), (1, 0, 0b1000)])
def test_drain_with_max_moves_publishes_its_place_before_it_moves(max_moves, at_once, later):
    claimant, _ = running(SHARDS)
    local = DRAINING._replace(drain_at=5.0, max_moves=max_moves)
    claimant.step([peer(SHARDS)], local, 5.0)
    assert (claimant.claim.drain, claimant.claim.stopping) == (1, at_once)
    claimant.step([peer(SHARDS)], local, 6.0)
    assert claimant.claim.stopping == later


def test_drain_with_max_moves_also_waits_for_its_replacement():
    claimant, _ = running(SHARDS)
    for now in (5.0, 10.0):
        claimant.step([], DRAINING._replace(max_moves=1), now)
    assert claimant.claim.running == 0b1111


def test_drain_moves_before_one_that_queued_later():
    claimant, _ = holding(SHARDS, [peer(SHARDS, running=0b0011)])
    local = DRAINING._replace(drain_at=5.0, max_moves=1)
    claimant.step([peer(SHARDS, running=0b0011)], local, 5.0)
    later = peer(SHARDS, is_candidate=False, running=0b0011, drain=claimant.claim.drain + 1)
    claimant.step([later], local, 6.0)
    assert claimant.claim.stopping == 0b1000


@pytest.mark.parametrize(
    ("job", "is_needed"),
    [(SHARDS, False), (Job("g", b"", 4, min_members=2), True), (Job("g", b"", 4, Majority(3)), True)],
)
def test_waiting_drain_is_needed_only_if_the_job_counts_its_callers(job, is_needed):
    claimant, _ = running(job)
    claimant.step([], DRAINING, 5.0)
    assert claimant.is_needed == is_needed
    claimant.step([], DRAINING, 30.0)
    assert not claimant.is_needed


@pytest.mark.parametrize(("lead", "lost"), [(1, 1), (0, 1), (-1, 0)])
def test_draining_node_wins_a_conflict_only_with_the_later_run(lead, lost):
    claimant, _ = running(SHARDS)
    other = peer(SHARDS, running=1, epoch=claimant.claim.epoch + lead)
    claimant.step([other], DRAINING, 5.0)
    assert claimant.claim.stopping == lost


@pytest.mark.parametrize(("lead", "lost"), [(1, 1), (0, 0)])
def test_candidate_loses_a_conflict_to_the_later_run_of_a_draining_node(lead, lost):
    claimant, local = running(SHARDS)
    other = peer(SHARDS, is_candidate=False, drain=1, running=1, epoch=claimant.claim.epoch + lead)
    claimant.step([other], local, 5.0)
    assert claimant.claim.stopping == lost


@pytest.mark.parametrize("is_draining", [False, True], ids=["for balance", "in a drain"])
def test_winner_of_a_conflict_moves_the_shard_only_after_the_loser_has_cancelled(is_draining):
    """Otherwise a loser that hears late sees no conflict, and keeps its outdated run."""
    for contested in range(1, 1 << SHARDS.shards):
        claimant, local = running(SHARDS)
        local = DRAINING if is_draining else local
        unaware = peer(SHARDS, running=contested, epoch=claimant.claim.epoch - 1)
        for now in (5.0, 30.0, 32.0):
            claimant.step([unaware], local, now)
        assert claimant.claim.running & contested == contested

        claimant.step([peer(SHARDS)], local, 33.0)
        share = 0 if is_draining else SHARDS.shards // 2
        assert claimant.claim.running.bit_count() == share


def test_limited_room_goes_to_idle_shards_before_those_of_a_drain():
    other = peer(SHARDS, is_candidate=False, drain=UNQUEUED, running=0b0011)
    claimant, _ = holding(Job("g", b"", 4, limit=2), [other])
    assert (claimant.claim.running, claimant.obstacle) == (0b1100, None)


def test_second_drain_can_only_shorten_the_first():
    assert DrainTimes(wait=5, deadline=20).earliest(DrainTimes(wait=8, deadline=10)) == (5, 10)
    assert DrainTimes(wait=5, deadline=20).earliest(None) == (5, 20)


@pytest.mark.parametrize(("penalty_of_peers", "is_needed"), [(0, False), (1, True)])
def test_idle_member_that_has_failed_needs_no_replacement_beside_healthy_ones(penalty_of_peers, is_needed):
    claimant = Claimant(Job("g", b"", 4, min_members=2), b"own", 1.0, 1, 0.0)
    others = [
        peer(SHARDS, name, running=shards, penalty=penalty_of_peers)
        for name, shards in ((b"first", 0b0011), (b"second", 0b1100))
    ]
    claimant.step(others, Conditions(is_candidate=True, penalty=2), 0.0)
    for now in (5.0, 10.0):
        claimant.step(others, DRAINING._replace(busy=0, penalty=2), now)
    assert claimant.is_needed == is_needed


def test_drain_does_not_wait_for_the_replacement_of_a_broken_peer():
    broken = peer(SHARDS, penalty=1)
    claimant, _ = holding(SHARDS, [broken])
    claimant.step([broken], DRAINING, 4.0)
    for now in (5.0, 6.0):
        claimant.step([peer(SHARDS, b"replacement")], DRAINING, now)
    assert claimant.claim.stopping == 0b1111


def test_drain_waits_for_the_replacement_of_a_failed_peer_that_ran_shards():
    failed = peer(SHARDS, penalty=1, running=0b0011)
    claimant, _ = holding(SHARDS, [failed])
    claimant.step([failed], DRAINING, 4.0)
    for now in (5.0, 10.0):
        claimant.step([peer(SHARDS, b"replacement")], DRAINING, now)
    assert claimant.claim.running == 0b1100
