"""What a majority claimant tells the operator."""

import pytest

from gossipgroups import Majority
from gossipgroups.jobs.rules.claimant import Conditions
from gossipgroups.jobs.rules.job import Job
from gossipgroups.jobs.rules.majority import MajorityClaimant
from gossipgroups.jobs.rules.record import Claim, Participant
from tests.jobs.rules.stepping import CANDIDATE, PROMISE_TIME, VOTED, peer, voter

JOB = Job("g", b"", None, Majority(of=3, lease=6))
PROMPT, LATE = 1, 4


class Owner:
    """A claimant that runs the job, and draws a ticket every second."""

    def __init__(self, job=JOB):
        self.claimant = MajorityClaimant(job, job.majority, b"own", 1.0, 1, 0.0)
        self.now, self.claims, self.vote = 20, [], Claim(job.arguments)
        self.run(10, PROMPT)
        assert self.claimant.claim.running

    def run(self, seconds, delay, voter=b"voter", is_suspect=False):
        """Return whether it warns in each second. Votes take `delay` seconds, or are lost if `None`."""
        warnings = []
        for _ in range(seconds):
            self.now += 1
            self.claims.append(self.claimant.claim)
            if delay is not None:
                seen = self.claims[-delay]
                self.vote = self.vote._replace(votes=seen.ticket, fence=seen.fence)
            peers = [Participant(voter, 2.0, self.vote, is_suspect)]
            self.claimant.step(peers, Conditions(is_candidate=True), self.now)
            warnings.append("lease of 6 s is too short" in (self.claimant.obstacle or ""))
        return warnings


def test_late_renewals_are_reported_while_the_lease_still_holds():
    owner = Owner()
    token = owner.claimant.tokens[0]
    assert all(owner.run(20, LATE)[8:])
    assert all(owner.run(1, PROMPT) + owner.run(10, LATE)), (
        "one prompt renewal must not reset the log's timer"
    )
    assert owner.claimant.claim.running
    assert owner.claimant.tokens[0] == token


def test_fourth_late_renewal_is_reported():
    owner = Owner()
    # The first seconds bring only the votes that have already arrived.
    assert owner.run(LATE + 3, LATE) == [*[False] * (LATE + 2), True]


def test_late_renewals_do_not_hide_that_limits_leave_shards_idle():
    owner = Owner(Job("g", b"", 2, JOB.majority, limit=1))
    owner.run(20, LATE)
    assert "leave 1 shard(s) idle" in owner.claimant.obstacle


@pytest.mark.parametrize("delay", [PROMPT, None])
def test_report_ends_with_the_late_renewals(delay):
    owner = Owner()
    assert owner.run(60, LATE)[-1]
    assert not owner.run(10, delay)[-1]


@pytest.mark.parametrize("seconds", [3, 4, 30])
def test_repeated_partitions_and_pauses_are_not_blamed_on_the_lease(seconds):
    owner = Owner()
    for _ in range(6):
        assert not any(owner.run(seconds, None) + owner.run(1, LATE) + owner.run(2, PROMPT))
        owner.now += seconds
        assert not any(owner.run(3, PROMPT))


def test_delays_while_voters_are_replaced_are_not_blamed_on_the_lease():
    owner = Owner()
    for number in range(6):
        assert not any(owner.run(3, LATE, voter=b"%d" % number))


def test_delays_while_a_voter_is_suspected_on_and_off_are_not_blamed_on_the_lease():
    owner = Owner()
    for is_suspect in (True, False) * 3:
        assert not any(owner.run(3, LATE, is_suspect=is_suspect))


@pytest.mark.parametrize(
    ("alive", "text"),
    [
        (
            2,
            "up to 4 processes take part, including 1 suspected of having failed",
        ),
        (3, "4 processes take part, so Majority(of=3) is unsafe; stop some"),
    ],
)
def test_suspect_is_not_said_to_be_running(alive, text):
    claimant = MajorityClaimant(JOB, JOB.majority, b"own", 1.0, 1, 0.0)
    peers = [Participant(b"%d" % n, 0.0, Claim(JOB.arguments), is_suspect=n == 0) for n in range(alive + 1)]
    claimant.step(peers, Conditions(is_candidate=True), 20.0)
    assert claimant.obstacle.startswith(text)


def test_member_whose_job_has_returned_is_not_one_too_many():
    claimant, others = voter(), [peer(VOTED, b"a"), peer(VOTED, b"b"), peer(VOTED, b"c", has_returned=True)]
    claimant.step(others, Conditions(is_candidate=False), 20.0)
    assert claimant.obstacle is None


def test_lack_of_voters_is_reported_only_by_a_node_that_waits_for_a_lease():
    claimant = voter()
    claimant.step([], Conditions(is_candidate=False), 20.0)
    assert claimant.obstacle is None
    for _ in range(2):
        claimant.step([], CANDIDATE, 20.0)
    assert claimant.obstacle == "its lease needs 2 votes, but only 1 can vote"


def test_missing_votes_are_not_reported_while_the_node_is_too_new_to_vote():
    claimant, silent = voter(), [peer(VOTED, is_candidate=False)]
    claimant.step(silent, CANDIDATE, 20.0)
    claimant.rejoin(40.0)
    claimant.step(silent, CANDIDATE, 40.0 + PROMISE_TIME - 0.01)
    assert claimant.obstacle is None
    claimant.step(silent, CANDIDATE, 40.0 + PROMISE_TIME + 0.01)
    assert "fewer than 2 processes vote" in claimant.obstacle


def test_shard_that_has_a_lease_is_not_said_to_lack_votes():
    claimant = voter()
    for now in (20.0, 40.0, 40.0):
        claimant.step([peer(VOTED, is_candidate=False, votes=claimant.claim.ticket)], CANDIDATE, now)
    assert (claimant.claim.waiting, claimant.lease_end(0), claimant.obstacle) == (0b11, 46.0, None)
