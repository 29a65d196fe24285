"""Own time: what a wake-up was asked for is due when it comes, however floats are rounded."""

from __future__ import annotations

from math import ceil

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from gossipgroups.protocol.clock import FAR, StallClock

times = st.floats(0.0, 1e6)
SLACK = 0.1


@given(times, times, times)
@example(2.534, 29.177, 1.0)
def test_a_wake_up_at_its_time_finds_its_work_due(start: float, stall: float, later: float) -> None:
    clock = StallClock(start, tolerance=0.05)
    clock.read(clock.await_until(start + 1.0) + stall)
    clock.read(clock.await_until(start + 1.0))
    assert clock.now >= start + 1.0, "the same, asked for again"
    due = clock.now + later
    clock.read(clock.await_until(due))
    assert clock.now >= due


@given(times, times)
@example(505365.26, 0.3)
def test_a_wake_up_that_is_far_off_is_at_the_next_common_moment(start: float, wait: float) -> None:
    due = start + wait
    common = max(due, ceil(due / SLACK) * SLACK) if due - start > FAR * SLACK else due
    assert StallClock(start, tolerance=0.05).await_until(due, SLACK) == common <= due + SLACK * (1 + 1e-6)


def test_a_wake_up_stays_at_its_common_moment_as_it_draws_near_and_is_no_stall_then() -> None:
    clock = StallClock(7.0, tolerance=0.05)
    meeting = clock.await_until(8.01, SLACK)
    assert meeting == pytest.approx(8.1)
    clock.read(8.005)
    assert clock.await_until(8.01, SLACK) == meeting
    assert (clock.read(meeting), clock.now) == (0.0, meeting)
    assert clock.await_until(meeting + 0.02, SLACK) == meeting + 0.02, "this is something else"
