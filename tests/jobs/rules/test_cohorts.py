"""Which callers may run a job when their arguments differ."""

from operator import attrgetter

import pytest

from gossipgroups import Majority
from gossipgroups.jobs.rules.cohorts import leading_arguments
from gossipgroups.jobs.rules.job import Job
from gossipgroups.jobs.rules.record import Claim

FEW, MANY = Job("g", b"", 2).arguments, Job("g", b"", 8).arguments


def caller(arguments, **fields):
    return Claim(arguments, **{"is_candidate": True} | fields)


def leader(*claims):
    return leading_arguments(claims, attrgetter("is_candidate"))


def voted(of):
    """Return arguments that are lower than `MANY`."""
    return Job("g", b"", 2, Majority(of)).arguments


def test_lowest_arguments_lead_while_nothing_runs():
    assert leader(caller(MANY, epoch=9), caller(MANY), caller(FEW)) == FEW


def test_only_contenders_lead():
    assert leader(Claim(FEW), caller(MANY)) == MANY
    assert leader(Claim(FEW)) is None


def test_running_cohort_leads_even_without_a_quorum():
    assert leader(caller(FEW), caller(MANY, running=1)) == MANY
    assert leader(caller(voted(3), running=1), caller(MANY)) == voted(3)


@pytest.mark.parametrize(("of", "quorum"), [(2, 2), (3, 2), (4, 3), (6, 4)])
def test_cohort_with_a_majority_needs_more_than_half_of_its_voters(of, quorum):
    assert leader(*[caller(voted(of))] * (quorum - 1), caller(MANY)) == MANY
    assert leader(*[caller(voted(of))] * quorum, caller(MANY)) == voted(of)


def test_cohort_that_runs_on_more_members_leads_and_then_the_latest():
    assert leader(caller(FEW, running=1, epoch=9), *[caller(MANY, running=1)] * 2) == MANY
    assert leader(caller(FEW, running=1, epoch=1), caller(FEW), caller(MANY, running=1, epoch=2)) == MANY


def test_run_on_a_draining_member_counts():
    assert leader(caller(FEW), Claim(MANY, running=1, drain=1)) == MANY
