"""Early acknowledgement bitmaps are merged and buffered for a limited time."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from gossipgroups.protocol.convergence.early import MOST, EarlyBits, View, joined
from gossipgroups.protocol.wire.messages import ROOT

VIEW: View = ("g", 5, 7)
held = st.tuples(st.integers(0, 3), st.integers(0, 15))


@given(held, held, held)
def test_bitmap_merge_is_idempotent_commutative_and_associative(
    one: tuple[int, int], two: tuple[int, int], three: tuple[int, int]
) -> None:
    assert joined(*one, *one) == one
    assert joined(*one, *two) == joined(*two, *one)
    assert joined(*joined(*one, *two), *three) == joined(*one, *joined(*two, *three))


@given(st.lists(held, min_size=1))
def test_buffer_merges_all_bitmaps_for_one_view(heard: list[tuple[int, int]]) -> None:
    early = EarlyBits(1.0)
    expected = heard[0]
    for stamp, bits in heard:
        early.keep(VIEW, stamp, bits, 0.0)
        expected = joined(*expected, stamp, bits)
    assert len(early) == 1
    assert early.take(VIEW, 0.5) == expected
    assert early.take(VIEW, 0.5) is None


def test_views_are_buffered_separately() -> None:
    early = EarlyBits(1.0)
    views: list[View] = [VIEW, (ROOT, 5, 7), ("g", 6, 7), ("g", 5, 8)]
    for place, view in enumerate(views):
        early.keep(view, place, 1, 0.0)
    assert [early.take(view, 0.0) for view in views] == [(place, 1) for place in range(4)]


def test_buffered_bitmaps_expire() -> None:
    early = EarlyBits(1.0)
    early.keep(VIEW, 9, 0b01, 0.0)
    assert early.take(VIEW, 1.0) is None
    early.keep(VIEW, 9, 0b01, 2.0)
    early.keep(VIEW, 8, 0b10, 3.0)
    assert early.take(VIEW, 3.0) == (8, 0b10), "an expired bitmap must be ignored"
    early.keep(VIEW, 9, 0b01, 4.0)
    early.keep(VIEW, 9, 0b10, 4.9)
    assert early.take(VIEW, 5.5) == (9, 0b11), "a new bitmap must extend the expiry time"


def test_full_buffer_evicts_oldest_view() -> None:
    early = EarlyBits(1.0)
    for number in range(MOST + 3):
        early.keep(("g", number, 7), 1, 1, 0.0)
        assert len(early) <= MOST
    assert [early.take(("g", number, 7), 0.0) is None for number in range(5)] == [True] * 3 + [False] * 2


def test_insertion_removes_expired_bitmaps() -> None:
    early = EarlyBits(1.0)
    for number in range(4):
        early.keep(("g", number, 7), 1, 1, float(number))
    assert len(early) <= 2
