"""Published loads help where members differ, and do no harm where they do not."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossipgroups.calling.load import MAX_LAG, TIME_CONSTANT, Load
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
