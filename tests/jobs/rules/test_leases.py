"""The edges of a majority lease, stepped by hand."""

from math import inf

import pytest

from gossipgroups.jobs.rules.claimant import Conditions
from gossipgroups.jobs.rules.majority import max_deferral
from gossipgroups.jobs.rules.record import Claim
from tests.jobs.rules.stepping import CANDIDATE, PROMISE_TIME, SHARDS, VOTED, peer, voter


def vote(claimant, name=b"peer", **fields):
    """Return a peer that repeats the claimant's current ticket and token."""
    claim = claimant.claim
    return peer(VOTED, name, **{"is_candidate": False, "votes": claim.ticket, "fence": claim.fence} | fields)


def leased():
    """Return a claimant that runs both shards under a lease until 26."""
    claimant = voter()
    for _ in range(3):
        claimant.step([vote(claimant)], CANDIDATE, 20.0)
    assert (claimant.claim.running, claimant.lease_end(0)) == (0b11, 26.0)
    return claimant


@pytest.mark.parametrize(("now", "running"), [(25.9, 0b11), (26.0, 0)])
def test_run_survives_only_if_its_renewal_arrives_before_the_lease_ends(now, running):
    claimant = leased()
    claimant.step([], CANDIDATE, 25.0)
    claimant.step([vote(claimant)], CANDIDATE, now)
    assert claimant.claim.running == running


def test_lost_voter_shortens_no_running_lease():
    claimant = leased()
    claimant.step([], CANDIDATE, 21.0)
    assert (claimant.claim.running, claimant.lease_end(0)) == (0b11, 26.0)


def test_waiting_shard_loses_its_lease_and_token_with_the_vote():
    claimant = voter()
    for _ in range(2):
        claimant.step([vote(claimant, fence=0)], CANDIDATE, 20.0)
    assert claimant.tokens.shards == 0b11
    claimant.step([], CANDIDATE, 20.5)
    assert (claimant.tokens.shards, claimant.lease_end(0)) == (0, -inf)


@pytest.mark.parametrize(("now", "tokens"), [(24.9, 0b11), (25.0, 0)])
def test_lease_that_would_end_before_its_renewal_starts_nothing(now, tokens):
    claimant = voter()
    claimant.step([], CANDIDATE, 20.0)
    claimant.step([vote(claimant)], CANDIDATE, now)
    assert claimant.tokens.shards == tokens


def test_vote_gives_no_lease_on_a_refused_shard():
    claimant = voter()
    for _ in range(4):
        claimant.step([vote(claimant, refused=0b01)], CANDIDATE, 20.0)
    assert (claimant.claim.running, claimant.tokens.shards) == (0b10, 0b10)


def test_voter_that_refuses_a_shard_is_no_witness_of_its_token():
    claimant = voter()
    for _ in range(4):
        claimant.step([vote(claimant, b"a", fence=0), vote(claimant, b"b", refused=0b01)], CANDIDATE, 20.0)
    assert (claimant.claim.running, claimant.tokens.shards) == (0b10, 0b11)


def test_claimant_steps_again_at_once_only_after_its_own_vote_changed():
    claimant = voter()
    claimant.step([], CANDIDATE, 20.0)
    assert claimant.deadline == 20.0
    claimant.step([], CANDIDATE, 20.0)
    assert claimant.deadline == 21.0


@pytest.mark.parametrize(("state", "is_prompt"), [("waiting", True), ("running", False)])
def test_vote_for_a_renewal_waits_for_the_next_regular_update(state, is_prompt):
    claimant, local = voter(), Conditions(is_candidate=False)
    request = peer(VOTED, ticket=b"1" * 8, **{state: 1})
    claimant.step([], local, 20.0)
    claimant.step([request], local, 20.5)
    assert (claimant.claim.votes == b"1" * 8) == is_prompt
    claimant.step([request], local, 21.0)
    assert claimant.claim.votes == b"1" * 8


@pytest.mark.parametrize(("now", "refused"), [(PROMISE_TIME - 0.01, 0b11), (PROMISE_TIME, 0)])
def test_new_voter_refuses_everything_for_as_long_as_a_promise_lasts(now, refused):
    claimant = voter()
    claimant.step([], Conditions(is_candidate=False), now)
    assert claimant.claim.refused == refused


def test_write_is_deferred_by_at_most_a_sixth_of_the_lease():
    assert max_deferral(Claim(VOTED.arguments)) == 1.0
    assert max_deferral(Claim(SHARDS.arguments)) is None
