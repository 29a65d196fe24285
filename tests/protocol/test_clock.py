"""`StallClock`: work is due at its requested wake-up time, regardless of floating-point rounding."""

from math import ceil

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from gossipgroups.protocol.clock import COALESCING_THRESHOLD, StallClock

times = st.floats(0.0, 1e6)
SLACK = 0.1


@given(times, times, times)
@example(2.534, 29.177, 1.0)
def test_work_is_due_at_requested_wakeup(start: float, stall: float, later: float) -> None:
    clock = StallClock(start, tolerance=0.05)
    clock.read(clock.await_until(start + 1.0) + stall)
    clock.read(clock.await_until(start + 1.0))
    assert clock.now >= start + 1.0, "requesting the same deadline again must reach it"
    due = clock.now + later
    clock.read(clock.await_until(due))
    assert clock.now >= due


@given(times, times)
@example(505365.26, 0.3)
def test_distant_wakeup_is_rounded_up_to_a_multiple_of_timer_slack(start: float, wait: float) -> None:
    due = start + wait
    aligned = max(due, ceil(due / SLACK) * SLACK) if due - start > COALESCING_THRESHOLD * SLACK else due
    assert StallClock(start, tolerance=0.05).await_until(due, SLACK) == aligned <= due + SLACK * (1 + 1e-6)


def test_aligned_wakeup_is_stable_and_not_counted_as_stall() -> None:
    clock = StallClock(7.0, tolerance=0.05)
    aligned = clock.await_until(8.01, SLACK)
    assert aligned == pytest.approx(8.1)
    clock.read(8.005)
    assert clock.await_until(8.01, SLACK) == aligned
    assert (clock.read(aligned), clock.now) == (0.0, aligned)
    assert clock.await_until(aligned + 0.02, SLACK) == aligned + 0.02, "a new, near deadline is not aligned"
