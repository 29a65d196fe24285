"""Connectivity is stable only after a sustained period of incoming traffic."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossipgroups.protocol.swim.connectivity import MAX_SILENCE_FRACTION, Connectivity

TIMEOUT = 1.0


def _received_at(*times: float) -> Connectivity:
    connectivity = Connectivity(TIMEOUT)
    for at in times:
        connectivity.received(at)
    return connectivity


def test_connectivity_is_initially_unstable() -> None:
    assert not _received_at().is_stable(5.0)


def test_stability_requires_full_timeout_of_traffic() -> None:
    assert not _received_at(5.0).is_stable(5.0)
    assert not _received_at(5.0, 5.9).is_stable(5.9)
    assert _received_at(5.0, 5.9).is_stable(6.0)


def test_stability_requires_recent_traffic() -> None:
    connectivity = _received_at(5.0, 5.9, 6.8)
    assert connectivity.is_stable(6.8 + MAX_SILENCE_FRACTION * TIMEOUT)
    assert not connectivity.is_stable(6.8 + MAX_SILENCE_FRACTION * TIMEOUT + 0.001)


@pytest.mark.parametrize(("gap", "steady"), [(0.9, True), (1.1, False)])
def test_long_gap_resets_stability(gap: float, steady: bool) -> None:
    assert _received_at(5.0, 5.9, 6.8, 6.8 + gap).is_stable(6.8 + gap) == steady


@given(st.lists(st.floats(0.0, 3.0), min_size=1, max_size=30))
def test_stability_matches_reference_model(gaps: list[float]) -> None:
    connectivity, now, since = Connectivity(TIMEOUT), 10.0, 10.0
    connectivity.received(now)
    for gap in gaps:
        now += gap
        if gap > TIMEOUT:
            since = now
        connectivity.received(now)
    assert connectivity.is_stable(now) == (now - since >= TIMEOUT)
