"""How long a new candidate waits before it gains shards."""

from math import inf

import pytest

from gossipgroups.jobs.rules.probation import Probation
from tests.jobs.rules.stepping import SHARDS, peer


def step(probation, now, *others, is_candidate=True, is_minority=False):
    probation.step(others, is_candidate, is_minority, now)
    return probation


def visit(probation, arrives, leaves, **fields):
    """Let a peer come and go, and return the hold."""
    step(probation, arrives, peer(SHARDS, **fields))
    return step(probation, leaves).hold


def test_there_is_no_probation_without_an_incident():
    probation = Probation()
    assert probation.hold == 0
    assert (step(probation, 0.0, peer(SHARDS)).is_new, probation.deadline) == (False, inf)


def test_candidate_is_new_for_the_longest_hold_of_its_peers():
    probation, others = Probation(), [peer(SHARDS, b"a", hold=16), peer(SHARDS, b"b", hold=4)]
    assert (step(probation, 10.0, *others).is_new, probation.deadline) == (True, 26.0)
    assert step(probation, 25.9, *others).is_new
    assert (step(probation, 26.0, *others).is_new, probation.deadline) == (False, inf)
    assert not step(probation, 27.0, peer(SHARDS, hold=64)).is_new


@pytest.mark.parametrize("is_minority", [False, True])
def test_hold_of_a_lost_peer_applies_only_to_a_node_that_is_cut_off(is_minority):
    probation = step(Probation(), 0.0, peer(SHARDS, is_candidate=False, hold=16))
    assert step(probation, 1.0, is_minority=is_minority).is_new == is_minority


def test_probation_starts_again_after_a_time_without_candidacy():
    probation, strict = step(Probation(), 0.0), peer(SHARDS, hold=4)
    assert step(probation, 10.0, strict, is_candidate=False).is_new
    assert (step(probation, 20.0, strict).is_new, probation.deadline) == (True, 24.0)


def test_hold_grows_with_each_candidate_that_soon_disappears():
    probation = Probation()
    assert [visit(probation, 2.0 * n, 2.0 * n + 1) for n in range(5)] == [1, 4, 16, 64, 64]


def test_node_serves_its_own_hold():
    probation = Probation()
    visit(probation, 0.0, 1.0)
    probation.restart()
    assert (step(probation, 5.0).is_new, probation.deadline) == (True, 6.0)


@pytest.mark.parametrize(
    ("stay", "fields", "hold"),
    [(63.9, {}, 1), (64.0, {}, 0), (1.0, {"is_new": True}, 0), (1.0, {"is_candidate": False}, 0)],
)
def test_only_a_brief_candidate_that_passed_probation_is_an_incident(stay, fields, hold):
    assert visit(Probation(), 0.0, stay, **fields) == hold


def test_stay_counts_from_when_a_candidate_was_first_seen():
    assert visit(step(Probation(), 0.0, peer(SHARDS)), 60.0, 70.0) == 0


def test_candidates_that_arrived_together_are_one_incident():
    probation = step(Probation(), 0.0, peer(SHARDS, b"a"), peer(SHARDS, b"b"))
    step(probation, 1.0, peer(SHARDS, b"b"))
    assert step(probation, 2.0).hold == 1


def test_candidate_that_replaces_a_lost_one_is_another_incident():
    probation = step(Probation(), 0.0, peer(SHARDS, b"a"))
    step(probation, 1.0, peer(SHARDS, b"b"))
    assert step(probation, 2.0).hold == 4


def test_hold_is_forgotten_after_ten_quiet_minutes():
    probation = Probation()
    visit(probation, 0.0, 1.0)
    assert (step(probation, 600.9).hold, probation.deadline) == (1, 601.0)
    assert (step(probation, 601.0).hold, probation.deadline) == (0, inf)


def test_probation_ends_early_when_the_own_hold_is_forgotten():
    probation = Probation()
    visit(probation, 0.0, 1.0)
    probation.restart()
    assert (step(probation, 600.5).is_new, probation.deadline) == (True, 601.0)
    assert not step(probation, 601.0).is_new
