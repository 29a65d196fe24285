"""A node that has lost most of its group to silence waits before it claims, but only for a bounded time."""

from math import inf

import pytest

from gossipgroups import Majority
from gossipgroups.jobs.rules.takeover import TakeoverDelay
from sims.jobs import Case, Fault, Work, check
from sims.jobs.plain.bounds import detection, handover

DELAY = 20.0


def test_delay_needs_a_lost_member_and_more_missing_than_reachable():
    delay = TakeoverDelay(1.0)
    assert delay.ends_at(members=5, silent=3, now=0.0) == -inf
    delay.members_changed(lost=1, arrived=0, now=1.0)
    assert delay.ends_at(members=1, silent=0, now=1.0) == -inf, "a group of two"
    assert delay.ends_at(members=4, silent=1, now=1.0) == -inf
    assert delay.ends_at(members=4, silent=2, now=1.0) == 1.0 + DELAY


def test_further_losses_do_not_prolong_the_delay():
    delay = TakeoverDelay(1.0)
    for second in range(20):
        delay.members_changed(lost=5, arrived=0, now=second)
        assert delay.ends_at(members=3, silent=0, now=second) == DELAY
    assert delay.ends_at(members=3, silent=0, now=DELAY) == -inf


def test_returning_or_new_members_end_the_delay():
    delay = TakeoverDelay(1.0)
    delay.members_changed(lost=4, arrived=0, now=0.0)
    delay.members_changed(lost=0, arrived=1, now=1.0)
    assert delay.ends_at(members=2, silent=0, now=1.0) == DELAY
    delay.members_changed(lost=0, arrived=1, now=2.0)
    assert delay.ends_at(members=3, silent=0, now=2.0) == -inf


def test_arrivals_alone_cause_no_delay():
    delay = TakeoverDelay(1.0)
    delay.members_changed(lost=1, arrived=3, now=0.0)
    assert delay.ends_at(members=5, silent=4, now=0.0) == -inf


def test_arrivals_do_not_offset_later_losses():
    delay = TakeoverDelay(1.0)
    delay.members_changed(lost=1, arrived=3, now=0.0)
    delay.members_changed(lost=2, arrived=0, now=1.0)
    assert delay.ends_at(members=1, silent=0, now=1.0) == 1.0 + DELAY


def test_losses_far_apart_do_not_add_up():
    delay = TakeoverDelay(1.0)
    for members in (3, 2, 1):
        now = (3 - members) * DELAY
        delay.members_changed(lost=1, arrived=0, now=now)
        assert delay.ends_at(members, silent=0, now=now) == -inf


def takeover(kind, lost, hosts="abcde", down=40, **options):
    """Return the case, and the seconds after the faults at which the other hosts started shards."""
    case = Case(hosts, (Work(shards=10, **options),), tuple(Fault(kind, host, down) for host in lost))
    cluster = check(case)
    starts = (run.started - cluster.began for run in cluster.runs if run.host not in lost)
    return case, [seconds for seconds in starts if 0 < seconds < down]


@pytest.mark.long
@pytest.mark.usefixtures("untraced")
def test_survivors_of_a_mass_failure_take_over_after_the_delay(caplog):
    case, starts = takeover("vanish", "cde")
    assert len(starts) == 6
    assert DELAY < min(starts) <= max(starts) < 7 + DELAY + handover(case)
    assert caplog.text.count("needs attention: most members were lost") == 2, "once by each survivor"


@pytest.mark.long
@pytest.mark.usefixtures("untraced")
@pytest.mark.parametrize("kind", ["stop", "crash"])
def test_members_that_exit_cause_no_delay(kind):
    case, starts = takeover(kind, "cde", down=8)
    assert len(starts) == 6
    assert max(starts) < handover(case)


@pytest.mark.long
@pytest.mark.usefixtures("untraced")
def test_survivor_of_two_does_not_wait():
    case, starts = takeover("vanish", "b", hosts="ab", down=15)
    assert len(starts) == 5
    assert max(starts) < detection(case) + handover(case)


@pytest.mark.long
@pytest.mark.usefixtures("untraced")
def test_majority_lease_is_not_delayed(monkeypatch):
    monkeypatch.setattr(TakeoverDelay, "ends_at", lambda *arguments: 1e9)
    check(Case(jobs=(Work(majority=Majority(3, cleanup=0)),)))
    with pytest.raises(AssertionError, match=r"(?m)^formation: inf exceeds"):
        check(Case())
