"""Acknowledgement bitmaps that arrive before their view are merged and buffered for a limited time."""

from hypothesis import given
from hypothesis import strategies as st

from gossipgroups.protocol.convergence.early import MAX_BUFFERED_VIEWS, EarlyAcks, View, merge_acks
from gossipgroups.protocol.wire.messages import ROOT

VIEW: View = ("g", 5, 7)
bitmaps = st.tuples(st.integers(0, 3), st.integers(0, 15))


@given(bitmaps, bitmaps, bitmaps)
def test_bitmap_merge_is_idempotent_commutative_and_associative(
    one: tuple[int, int], two: tuple[int, int], three: tuple[int, int]
) -> None:
    assert merge_acks(*one, *one) == one
    assert merge_acks(*one, *two) == merge_acks(*two, *one)
    assert merge_acks(*merge_acks(*one, *two), *three) == merge_acks(*one, *merge_acks(*two, *three))


@given(st.lists(bitmaps, min_size=1))
def test_buffer_merges_all_bitmaps_for_one_view(received: list[tuple[int, int]]) -> None:
    early = EarlyAcks(1.0)
    expected = received[0]
    for stamp, bits in received:
        early.keep(VIEW, stamp, bits, 0.0)
        expected = merge_acks(*expected, stamp, bits)
    assert len(early) == 1
    assert early.take(VIEW, 0.5) == expected
    assert early.take(VIEW, 0.5) is None


def test_views_are_buffered_separately() -> None:
    early = EarlyAcks(1.0)
    views: list[View] = [VIEW, (ROOT, 5, 7), ("g", 6, 7), ("g", 5, 8)]
    for index, view in enumerate(views):
        early.keep(view, index, 1, 0.0)
    assert [early.take(view, 0.0) for view in views] == [(index, 1) for index in range(4)]


def test_buffered_bitmaps_expire() -> None:
    early = EarlyAcks(1.0)
    early.keep(VIEW, 9, 0b01, 0.0)
    assert early.take(VIEW, 1.0) is None
    early.keep(VIEW, 9, 0b01, 2.0)
    early.keep(VIEW, 8, 0b10, 3.0)
    assert early.take(VIEW, 3.0) == (8, 0b10), "an expired bitmap must be ignored"
    early.keep(VIEW, 9, 0b01, 4.0)
    early.keep(VIEW, 9, 0b10, 4.9)
    assert early.take(VIEW, 5.5) == (9, 0b11), "a new bitmap must extend the expiry time"


def test_full_buffer_evicts_oldest_view() -> None:
    early = EarlyAcks(1.0)
    for number in range(MAX_BUFFERED_VIEWS + 3):
        early.keep(("g", number, 7), 1, 1, 0.0)
        assert len(early) <= MAX_BUFFERED_VIEWS
    assert [early.take(("g", number, 7), 0.0) is None for number in range(5)] == [True] * 3 + [False] * 2


def test_insertion_removes_expired_bitmaps() -> None:
    early = EarlyAcks(1.0)
    for number in range(4):
        early.keep(("g", number, 7), 1, 1, float(number))
    assert len(early) <= 2
