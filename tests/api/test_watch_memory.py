"""Join and leave watches share the view of their group."""

import sys
import tracemalloc
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossipgroups.api.callbacks.known_members import KnownMembers
from gossipgroups.api.callbacks.watches import Kind
from gossipgroups.protocol.snapshot import ShardedViews, Snapshot
from tests.api.event_sources import JOINS, LEAVES, Source
from tests.support.nodes import a_record


class SharingSource(Source):
    """Like a coordinator, it builds one snapshot for each change, from records that it keeps."""

    def __init__(self) -> None:
        self._view: dict[str, Any] = {}
        self._snapshot = Snapshot()
        super().__init__(limit=10_000)

    def change(self, *members: str) -> None:
        super().change(*members)
        for member in members:
            if self._view.pop(member, None) is None:
                self._view[member] = a_record("g", member, 1)
        self.deliver()
        self._snapshot = Snapshot(ShardedViews().but({"g": dict(self._view)}), change_count=self._sequence)

    def snapshot(self) -> Snapshot:
        return self._snapshot


def bytes_per_watch(kind: Kind, order: str, size: int, count: int) -> float:
    """Return the memory that each of `count` watches keeps in a group of about `size` members."""
    source, members = SharingSource(), [f"member-{number}" for number in range(size)]
    tracemalloc.start()
    try:
        if order != "watches first":
            source.change(*members)
        for number in range(count):
            source.watch(kind, id)
            if order == "alternating":
                source.change(f"later-{number}")
                source.run()
        if order == "watches first":
            source.change(*members)
            source.run()
        with_watches, _ = tracemalloc.get_traced_memory()
        source.callbacks.watches.clear()
        without_watches, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    return (with_watches - without_watches) / count


@pytest.mark.long
@pytest.mark.parametrize("kind", [JOINS, LEAVES])
@pytest.mark.parametrize(
    ("order", "count"), [("members first", 20), ("watches first", 20), ("alternating", 120)]
)
def test_join_and_leave_watches_do_not_copy_their_group(kind: Kind, order: str, count: int) -> None:
    size = 400
    one_copy = sys.getsizeof({f"member-{number}": None for number in range(size)})
    assert bytes_per_watch(kind, order, size, count) < one_copy / 2


@given(st.lists(st.tuples(st.sampled_from(["known", "view"]), st.sampled_from("abcd"), st.integers(0, 2))))
def test_known_members_equal_a_dict_whichever_views_they_share(steps: list[tuple[str, str, int]]) -> None:
    view = {member: a_record("g", member, 1) for member in "ab"}
    known, expected = KnownMembers(dict(view)), dict(view)
    for target, member, node in steps:
        for table in (known, expected) if target == "known" else (view,):
            if node:
                table[member] = a_record("g", member, node)
            else:
                table.pop(member, None)
        known.rebase_if_due(dict(view))
        assert dict(known) == expected
