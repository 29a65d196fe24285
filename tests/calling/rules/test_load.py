"""Published loads help where members differ, and do no harm where they do not."""

from math import e, inf, nan

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossipgroups.calling.rules.load import MAX_LAG, TIME_CONSTANT, Load
from tests.calling.rules.queueing import latencies


@given(st.lists(st.tuples(st.integers(0, 1000), st.floats(0, 30)), min_size=1, max_size=20))
def test_estimate_stays_near_the_latest_report_and_converges(reports):
    load, now = Load(), 0.0
    for value, delay in reports:
        now += delay
        load.report(value, own_calls=0)
        assert max(0, value - MAX_LAG) <= load.estimate(now) <= value + MAX_LAG
    assert load.estimate(now + 10 * TIME_CONSTANT) == pytest.approx(value, abs=0.01)


def test_own_calls_are_not_counted_twice():
    load = Load()
    load.report(5, own_calls=3)
    load.report(5, own_calls=0)  # the same report, after this client's calls have ended
    assert load.estimate(0.0) == 2


def test_report_below_the_own_calls_means_no_load():
    load = Load()
    load.report(1, own_calls=3)
    assert load.estimate(0.0) == 0


def changed(before, after):
    """Return the load of a member whose report has changed at time 0."""
    load = Load()
    load.report(before, own_calls=0)
    assert load.estimate(0.0) == before
    load.report(after, own_calls=0)
    return load


@pytest.mark.parametrize("value", [inf, nan, -1, "3", None])
def test_anything_but_a_positive_finite_number_means_no_load(value):
    assert changed(2.5, value).estimate(100 * TIME_CONSTANT) == pytest.approx(0)


def test_small_change_is_followed_gradually():
    load = changed(4, 0)
    estimates = [load.estimate(periods * TIME_CONSTANT) for periods in range(3)]
    assert estimates == pytest.approx([4, 4 / e, 4 / e**2])


@pytest.mark.parametrize(("after", "estimate"), [(100, 100 - MAX_LAG), (0, MAX_LAG)])
def test_large_change_counts_at_once(after, estimate):
    assert changed(50, after).estimate(0.0) == estimate


def test_earlier_time_leaves_the_estimate_unchanged():
    assert changed(4, 0).estimate(-1.0) == 4


def p99_ratio(**options):
    """Return p99 with a report every second, relative to p99 without reports."""
    informed, blind = (
        sum(latencies(seed, report_interval=interval, requests=2000, **options)[1980] for seed in range(4))
        for interval in (1.0, None)
    )
    return informed / blind


@pytest.mark.long
@pytest.mark.parametrize("options", [{}, {"clients": 3}, {"servers": 3}, {"work": 0.05}], ids=str)
def test_published_load_causes_no_herd(options):
    assert p99_ratio(**options) < 1.2


@pytest.mark.long
def test_published_load_relieves_a_slow_member():
    assert p99_ratio(slowdown=2, utilisation=0.7) < 0.7
