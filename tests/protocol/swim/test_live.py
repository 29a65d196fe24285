"""The live set's ordering, digest and indices."""

from hypothesis import given
from hypothesis import strategies as st

from gossipgroups.protocol.swim.live import LiveSet
from tests.support.nodes import a_live_set, an_id

numbers = st.sets(st.integers(0, 2**16 - 1), max_size=20)


@given(numbers, numbers)
def test_ids_and_digest_are_independent_of_history(kept: set[int], gone: set[int]) -> None:
    plain = a_live_set(*sorted(kept))
    changed = a_live_set(*sorted(kept | gone, reverse=True))
    for number in gone - kept:
        changed.remove(an_id(number))
    assert plain.ids == changed.ids == sorted(an_id(number) for number in kept)
    assert plain.digest == changed.digest
    assert len(changed) == len(kept)
    assert changed.version == len(kept | gone) + len(gone - kept)


@given(numbers, numbers)
def test_index_is_rank_in_sorted_ids(members: set[int], queried: set[int]) -> None:
    live = a_live_set(*members)
    for number in queried | members:
        index = sum(1 for member in members if member < number) if number in members else None
        assert live.index(an_id(number)) == index
        assert (an_id(number) in live) == (index is not None)


def test_suspect_mask_follows_indices() -> None:
    live = a_live_set(5, 1, 9)
    assert live.suspect_mask() == 0
    live.suspects |= {an_id(9), an_id(1)}
    assert live.suspect_mask() == 0b101
    live.remove(an_id(1))
    assert live.suspects == {an_id(9)}
    assert live.suspect_mask() == 0b10


def test_empty_set_has_no_indices() -> None:
    live = LiveSet()
    assert (len(live), live.index(an_id(1)), live.digest) == (0, None, 0)
