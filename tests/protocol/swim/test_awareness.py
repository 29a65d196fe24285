"""Lifeguard's local health score and timeout multiplier."""

from hypothesis import given
from hypothesis import strategies as st

from gossipgroups.protocol.swim.awareness import (
    NACK_MISSED,
    PROBE_ANSWERED,
    PROBE_UNANSWERED,
    REFUTED,
    STALLED,
    Awareness,
)


@given(st.integers(1, 20), st.lists(st.integers(-3, 3)))
def test_score_saturates_at_its_bounds(limit: int, deltas: list[int]) -> None:
    awareness = Awareness(limit)
    expected = 0
    for delta in deltas:
        awareness.note(delta)
        expected = sorted((0, expected + delta, limit))[1]
        assert awareness.score == expected
        assert awareness.stretch == 1 + expected


def test_acks_lower_score_and_slowness_raises_it() -> None:
    assert PROBE_ANSWERED < 0 < min(PROBE_UNANSWERED, NACK_MISSED, REFUTED, STALLED)
    awareness = Awareness(8)
    awareness.note(PROBE_ANSWERED)
    assert awareness.stretch == 1
