"""When a rollout may continue past a node, stepped by hand."""

import pytest

from gossipgroups import Majority
from gossipgroups.jobs.rules.claimant import Claimant, NodeConditions
from gossipgroups.jobs.rules.job import Job
from gossipgroups.protocol.quorum.standing import Standing
from tests.jobs.rules.stepping import CANDIDATE, PROMISE_TIME, SHARDS, VOTED, holding, peer, suspect, voter

SHARING = CANDIDATE._replace(has_share=True)


def is_ready(job, others, **conditions):
    claimant, _ = holding(job, others, SHARING._replace(**conditions))
    return claimant.is_ready


@pytest.mark.parametrize(("loaded", "missing"), [(0b1111, 0), (0b0101, 0b1010)])
def test_node_is_ready_once_its_share_has_loaded(loaded, missing):
    claimant, _ = holding(SHARDS, [], SHARING._replace(loaded=loaded))
    assert (claimant.missing, claimant.claim.loading) == (missing, missing.bit_count())
    assert claimant.is_ready == (not missing)


def test_node_is_not_ready_while_a_peer_runs_its_share():
    assert not is_ready(SHARDS, [peer(SHARDS, running=0b1111)])


def test_replacement_is_not_ready_while_a_draining_node_runs_its_share():
    assert not is_ready(SHARDS, [peer(SHARDS, is_candidate=False, drain=1, running=0b1111)])


def test_node_is_not_ready_before_it_can_know_the_other_callers():
    claimant = Claimant(SHARDS, b"own", 1.0, 1, 0.0)
    local = SHARING._replace(is_candidate=False, lacks_members=True)
    claimant.step([], local, 0.5)
    assert (claimant.is_ready, claimant.deadline) == (False, 1.0)
    claimant.step([], local._replace(node=NodeConditions(standing=Standing(is_founded=False))), 1.0)
    assert not claimant.is_ready
    claimant.step([], local, 1.0)
    assert claimant.is_ready


def test_node_that_waits_for_silent_seeds_is_ready_so_that_a_rollout_can_start_them():
    claimant = Claimant(SHARDS, b"own", 1.0, 1, 0.0)
    standing = Standing(may_start=False, is_founded=False, awaits_seeds=True)
    claimant.step([], SHARING._replace(node=NodeConditions(standing=standing)), 3.0)
    assert (claimant.is_ready, claimant.claim.claimed) == (True, 0)


@pytest.mark.parametrize(("of", "quorum"), [(2, 2), (3, 2), (4, 3), (6, 4)])
def test_candidate_is_ready_while_too_few_have_started_for_a_majority(of, quorum):
    job = Job("g", b"", 4, Majority(of))
    peers = [peer(job, b"%d" % number) for number in range(quorum - 1)]
    assert is_ready(job, peers[1:], loaded=0)
    assert not is_ready(job, peers, loaded=0)
    assert not is_ready(job, peers[1:], is_candidate=False)


def test_new_voter_is_ready_only_once_it_votes():
    claimant, others = voter(), [peer(VOTED, b"a", running=0b01), peer(VOTED, b"b", running=0b10)]
    for now, votes in ((5.0, False), (PROMISE_TIME + 1, True)):
        for _ in range(2):
            claimant.step(others, SHARING, now)
        assert claimant.is_ready == votes


def test_empty_share_is_ready_only_on_a_healthy_node():
    job = Job("g", b"", 1)
    owner = peer(job, running=1)
    assert is_ready(job, [owner])
    assert not is_ready(job, [owner], penalty=1)
    assert not is_ready(job, [owner], is_unresponsive=True)
    assert not is_ready(job, [peer(job, running=1, hold=4)])


def test_empty_share_proves_nothing_beside_a_suspect_that_runs_shards():
    assert not is_ready(SHARDS, [suspect(SHARDS, running=0b1111)])
    assert not is_ready(SHARDS, [peer(SHARDS, running=0b1111, is_unresponsive=True)])
    assert is_ready(SHARDS, [suspect(SHARDS, running=0b0111)])


def test_node_is_ready_while_callers_with_another_count_must_stop_first():
    assert is_ready(SHARDS, [peer(Job("g", b"", 8), is_candidate=False, stopping=1)])
