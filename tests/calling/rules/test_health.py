"""Properties of outlier detection, for one client whose calls follow one another."""

from collections import Counter
from itertools import pairwise
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from gossipgroups.calling.choice import Need, choose
from gossipgroups.calling.health import (
    MAX_PAUSE,
    WARNING_INTERVAL,
    Failure,
    Health,
    describe_error,
    failure_of_status,
)
from tests.calling.rules.queueing import members_of

OUTAGE, ERROR = Failure("status 503", is_outage=True), Failure("not found", is_outage=False)
seeds = st.integers(0, 2**32)


def run(seed, size, outcome, seconds, interval):
    """Return the time and the member of each call, and of each warning. `outcome` returns any failure."""
    random = Random(seed)
    members = members_of(map(str, range(size)), random)
    calls, warnings = [], []
    for number in range(int(seconds / interval)):
        now = number * interval
        member = choose(members, Need(), 0, now, random)
        member.last_call = number + 1
        member.health.record_start(now)
        calls.append((now, member.name))
        if (failure := outcome(member.name, now)) is None:
            member.health.record_success()
        elif member.health.record_failure(failure, now, now, [each.health for each in members]):
            warnings.append((now, member.name))
    return calls, warnings


@settings(max_examples=20)
@given(seeds, st.integers(2, 6), st.sampled_from([OUTAGE, ERROR]), st.floats(20, 150))
def test_failing_member_is_avoided_reported_once_and_used_after_it_recovers(seed, size, failure, end):
    def outcome(name, now):
        return failure if name == "0" and now < end else None

    calls, warnings = run(seed, size, outcome, end + MAX_PAUSE + 20, interval=0.25)
    times = [now for now, name in calls if name == "0"]
    assert sum(now < end for now in times) <= 5 + end / MAX_PAUSE
    assert [name for _, name in warnings] == ["0"]
    assert sum(now > end + MAX_PAUSE for now in times) >= 60 // size


@settings(max_examples=10)
@given(seeds, st.floats(0.2, 1.0))
def test_errors_that_all_members_return_starve_none(seed, rate):
    chance = Random(f"outcomes {seed}")
    calls, _ = run(seed, 4, lambda name, now: ERROR if chance.random() < rate else None, 200, interval=0.2)
    assert min(Counter(name for _, name in calls)[str(number)] for number in range(4)) > len(calls) / 8


def test_member_that_fails_on_and_off_does_not_flood_the_log():
    _, warnings = run(1, 2, lambda name, now: OUTAGE if name == "0" and now % 40 < 20 else None, 600, 0.2)
    assert len(warnings) > 1
    assert all(later - earlier >= WARNING_INTERVAL for (earlier, _), (later, _) in pairwise(warnings))


def test_fault_of_a_month_is_still_probed():
    calls, warnings = run(1, 2, lambda name, now: OUTAGE if name == "0" else None, 30 * 86400, interval=600)
    assert "0" in {name for _, name in calls[-2:]}
    assert len(warnings) == 1


def test_calls_that_fail_together_count_once():
    health = Health()
    assert not any(health.record_failure(OUTAGE, 0.0, 0.5, []) for _ in range(10))
    assert not health.is_down


def test_member_that_hangs_is_avoided_for_as_long_as_its_call_took():
    health = Health()
    health.record_failure(OUTAGE, 0.0, 20.0, [])
    assert health.avoided_until == 40


@pytest.mark.parametrize(
    ("status", "is_outage"),
    [(200, None), (404, None), ("500", None), (429, False), (500, False), (503, True)],
)
def test_status_shows_a_failure(status, is_outage):
    assert getattr(failure_of_status(status), "is_outage", None) is is_outage


def test_error_is_described_in_one_short_line():
    assert describe_error(OSError("no\n\troute.")) == "OSError: no route"
    assert describe_error(TimeoutError()) == "TimeoutError"
    assert len(describe_error(ValueError("x" * 10_000))) < 400
