"""The token bucket grants at most burst + rate · t tokens in any t seconds."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossipgroups.protocol.token_bucket import TokenBucket


@given(
    st.floats(0.1, 1000),
    st.floats(1, 1000),
    st.lists(st.tuples(st.floats(0, 2), st.floats(0.01, 300)), min_size=1, max_size=40),
)
def test_spending_never_exceeds_burst_plus_rate(
    rate: float, burst: float, requests: list[tuple[float, float]]
) -> None:
    bucket = TokenBucket(rate, burst)
    now = 100.0
    spent: list[tuple[float, float]] = []
    for gap, amount in requests:
        now += gap
        if bucket.spend(amount, now):
            spent.append((now, amount))
    for first in range(len(spent)):
        total = 0.0
        for at, amount in spent[first:]:
            total += amount
            assert total <= burst + rate * (at - spent[first][0]) + 1e-3


@given(st.floats(0.1, 1000), st.floats(1, 100), st.floats(0.1, 1), st.floats(0, 1e6))
def test_tokens_are_available_at_ready_time(rate: float, burst: float, fraction: float, now: float) -> None:
    bucket = TokenBucket(rate, burst)
    while bucket.spend(burst * fraction, now):
        pass
    ready = bucket.ready_at(burst * fraction, now)
    assert ready >= now
    assert bucket.spend(burst * fraction, ready)


@pytest.mark.parametrize("rate", [400, 400_000])
@pytest.mark.parametrize("days", [1, 30, 400, 36_500])
def test_tokens_are_available_at_ready_time_after_long_uptime(rate, days):
    bucket, now = TokenBucket(rate, 100), days * 86_400.0
    for amount in range(1, 100):
        now = bucket.ready_at(amount, now)
        assert bucket.spend(amount, now)


def test_unused_tokens_accumulate_up_to_burst() -> None:
    bucket = TokenBucket(10, 20)
    assert bucket.ready_at(20, 0.0) == 0.0
    assert not bucket.spend(21, 1e6)
    assert bucket.spend(20, 1e6)
    assert not bucket.spend(1, 1e6)
    assert bucket.ready_at(5, 1e6) == pytest.approx(1e6 + 0.5)


def test_backward_clock_step_adds_no_tokens() -> None:
    bucket = TokenBucket(10, 20)
    assert bucket.spend(20, 50.0)
    assert not bucket.spend(1, 40.0)
    assert not bucket.spend(1, 50.0)
    assert bucket.spend(1, 50.1)
