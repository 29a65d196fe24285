"""What a majority claimant tells the operator."""

import pytest

from gossipgroups import Majority
from gossipgroups.jobs.rules.claimant import Conditions
from gossipgroups.jobs.rules.job import Job
from gossipgroups.jobs.rules.majority import MajorityClaimant
from gossipgroups.jobs.rules.record import Claim, Participant

JOB = Job("g", b"", None, Majority(of=3, lease=6))
PROMPT, LATE = 1, 4


class Owner:
    """A claimant that runs the job, and draws a ticket every second."""

    def __init__(self):
        self.claimant = MajorityClaimant(JOB, JOB.majority, b"own", 1.0, 1, 0.0)
        self.now, self.claims, self.vote = 20, [], Claim(JOB.arguments)
        self.run(10, PROMPT)
        assert self.claimant.claim.running

    def run(self, seconds, delay, voter=b"voter"):
        """Return whether it warns in each second. Votes take `delay` seconds, or are lost if `None`."""
        warnings = []
        for _ in range(seconds):
            self.now += 1
            self.claims.append(self.claimant.claim)
            if delay is not None:
                seen = self.claims[-delay]
                self.vote = self.vote._replace(votes=seen.ticket, fence=seen.fence)
            self.claimant.step([Participant(voter, 2.0, self.vote)], Conditions(is_candidate=True), self.now)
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
