"""The edges of a majority lease, stepped by hand."""

from math import inf

import pytest

from gossipgroups.jobs.rules.claimant import Claimant, Conditions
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


def test_claimant_steps_at_the_end_of_a_lease_that_precedes_the_next_renewal():
    claimant = leased()
    claimant.step([], CANDIDATE, 25.5)
    assert claimant.deadline == 26.0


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


def test_vote_for_an_expired_ticket_is_no_witness_of_the_token():
    claimant = voter()
    for _ in range(2):
        claimant.step([vote(claimant, fence=0)], CANDIDATE, 20.0)
    outdated = vote(claimant, b"outdated")
    for now in (24.0, 24.0, 27.0):
        claimant.step([vote(claimant, fence=0)], CANDIDATE, now)
    claimant.step([vote(claimant, fence=0), outdated], CANDIDATE, 27.0)
    assert (claimant.claim.running, claimant.tokens.shards) == (0, 0b11)


def test_waiting_shard_gets_a_new_token_after_a_gap_in_its_lease():
    claimant = voter()
    for _ in range(2):
        claimant.step([vote(claimant, fence=0)], CANDIDATE, 20.0)
    token = claimant.tokens[0].value
    claimant.step([vote(claimant, fence=0)], CANDIDATE, 24.0)
    claimant.step([vote(claimant)], CANDIDATE, 26.0)
    assert (claimant.claim.running, claimant.tokens[0].value) == (0, token + 1)


def test_new_claim_draws_a_ticket_without_waiting_for_the_renewal():
    claimant = voter()
    claimant.step([peer(VOTED, running=0b10)], CANDIDATE, 20.0)
    ticket = claimant.claim.ticket
    claimant.step([], CANDIDATE, 20.5)
    assert claimant.claim.waiting == 0b11
    assert claimant.claim.ticket != ticket


def test_further_shard_gets_its_lease_only_from_votes_for_a_later_ticket():
    claimant = voter()
    for _ in range(3):
        claimant.step([vote(claimant, running=0b10)], CANDIDATE, 20.0)
    early = vote(claimant)
    for _ in range(3):
        claimant.step([early], CANDIDATE, 20.5)
    assert (claimant.claim.running, claimant.lease_end(1)) == (0b01, -inf)
    for _ in range(2):
        claimant.step([vote(claimant)], CANDIDATE, 20.5)
    assert (claimant.claim.running, claimant.lease_end(1)) == (0b11, 26.5)


def test_vote_from_before_a_shard_was_claimed_is_no_witness_of_its_token():
    claimant = voter()
    claimant.step([peer(VOTED, running=0b10)], CANDIDATE, 20.0)
    early = claimant.claim.ticket
    for _ in range(5):
        claimant.step([vote(claimant, b"a", fence=0), vote(claimant, b"b", votes=early)], CANDIDATE, 20.5)
    assert (claimant.claim.running, claimant.tokens.shards) == (0b01, 0b11)


def test_later_claim_releases_only_the_shards_that_it_lacks():
    claimant, local = voter(), Conditions(is_candidate=False)
    claimant.step([peer(VOTED, b"first", running=0b11, ticket=b"1" * 8, version=5)], local, 20.0)
    rival = peer(VOTED, b"rival", waiting=0b11, ticket=b"2" * 8)
    claimant.step([rival, peer(VOTED, b"first", stopping=0b10, version=6)], local, 21.0)
    assert claimant.claim.refused == 0b10


def test_vote_gives_no_lease_on_a_refused_shard():
    claimant = voter()
    for _ in range(4):
        claimant.step([vote(claimant, refused=0b01)], CANDIDATE, 20.0)
    assert (claimant.claim.running, claimant.tokens.shards) == (0b10, 0b10)


@pytest.mark.parametrize(("refused", "running"), [(0b01, 0b10), (0b10, 0b01)])
def test_voter_that_refuses_a_shard_is_no_witness_of_its_token(refused, running):
    claimant = voter()
    for _ in range(4):
        claimant.step([vote(claimant, b"a", fence=0), vote(claimant, b"b", refused=refused)], CANDIDATE, 20.0)
    assert (claimant.claim.running, claimant.tokens.shards) == (running, 0b11)


def test_claimant_steps_again_at_once_only_after_its_own_vote_changed():
    claimant = voter()
    claimant.step([], CANDIDATE, 20.0)
    assert claimant.deadline == 20.0
    claimant.step([], CANDIDATE, 20.0)
    assert claimant.deadline == 21.0


def test_voter_that_waits_for_no_shard_needs_no_step_after_its_vote():
    claimant = voter()
    claimant.step([peer(VOTED, waiting=1, ticket=b"1" * 8)], Conditions(is_candidate=False), 20.0)
    assert (claimant.claim.votes, claimant.deadline) == (b"1" * 8, 21.0)


def test_refusal_waits_for_the_next_regular_update():
    claimant, local = voter(), Conditions(is_candidate=False)
    claimant.step([], local, 1.0)
    published = claimant.claim
    claimant.step([peer(VOTED, waiting=1, ticket=b"1" * 8)], local, 1.5)
    assert claimant.claim == published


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


def test_job_without_a_majority_has_no_lease_that_could_end():
    assert Claimant(SHARDS, b"own", 1.0, 1, 0.0).lease_end(0) == inf


def test_write_is_deferred_by_at_most_a_sixth_of_the_lease():
    assert max_deferral(Claim(VOTED.arguments)) == 1.0
    assert max_deferral(Claim(SHARDS.arguments)) is None
