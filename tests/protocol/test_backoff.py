"""Bounded exponential backoff."""

from fractions import Fraction

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from gossipgroups.protocol.backoff import backoff

SECONDS = st.floats(1e-9, 1e9)
FACTORS = st.floats(1.01, 100.0)


@given(st.integers(0, 2_000), SECONDS, SECONDS, FACTORS)
def test_delay_matches_exact_arithmetic(retries, initial, maximum, factor):
    exact = min(Fraction(initial) * Fraction(factor) ** retries, Fraction(maximum))
    delay = backoff(retries, initial=initial, maximum=maximum, factor=factor)
    assert delay == pytest.approx(float(exact), rel=1e-9, abs=0)


@given(st.integers(min_value=0), SECONDS, SECONDS, FACTORS)
@example(10**400, 0.005, 60.0, 4.0)
def test_delay_is_monotonic_and_bounded(retries, initial, maximum, factor):
    first, second = (backoff(retries + n, initial=initial, maximum=maximum, factor=factor) for n in (0, 1))
    assert min(initial, maximum) <= first <= second <= maximum
