"""Whether others are heard: not in a stall, not just after one, and not with the first word after a cut."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossipgroups.protocol.swim.connectivity import RECENT, Connectivity

TIMEOUT = 1.0


def _heard(*times: float) -> Connectivity:
    connectivity = Connectivity(TIMEOUT)
    for at in times:
        connectivity.received(at)
    return connectivity


def test_nobody_is_heard_at_the_start() -> None:
    assert not _heard().is_stable(5.0)


def test_the_first_word_is_not_enough() -> None:
    assert not _heard(5.0).is_stable(5.0)
    assert not _heard(5.0, 5.9).is_stable(5.9)
    assert _heard(5.0, 5.9).is_stable(6.0)


def test_others_must_have_been_heard_lately() -> None:
    connectivity = _heard(5.0, 5.9, 6.8)
    assert connectivity.is_stable(6.8 + RECENT * TIMEOUT)
    assert not connectivity.is_stable(6.8 + RECENT * TIMEOUT + 0.001)


@pytest.mark.parametrize(("gap", "steady"), [(0.9, True), (1.1, False)])
def test_after_a_time_of_deafness_the_time_begins_anew(gap: float, steady: bool) -> None:
    assert _heard(5.0, 5.9, 6.8, 6.8 + gap).is_stable(6.8 + gap) == steady


@given(st.lists(st.floats(0.0, 3.0), min_size=1, max_size=30))
def test_steady_means_without_a_gap_and_for_long_enough(gaps: list[float]) -> None:
    connectivity, now, since = Connectivity(TIMEOUT), 10.0, 10.0
    connectivity.received(now)
    for gap in gaps:
        now += gap
        if gap > TIMEOUT:
            since = now
        connectivity.received(now)
    assert connectivity.is_stable(now) == (now - since >= TIMEOUT)
