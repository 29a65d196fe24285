"""Trees over the live nodes, along which rumours and the bits of settling travel.

All nodes with the same live set and the same suspects compute the same tree. A digest picks its root, so each
view and each register burdens other nodes. To tell all n nodes something takes n - 1 datagrams, and at most
twice as many hops as the tree is deep. To collect something from all nodes and then tell them the result
takes twice as many datagrams. Excused nodes are passed over, upwards and downwards.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import lru_cache

from gossipgroups.protocol.swim.live import LiveSet

BRANCHES = 16
"""Children of a node. With more, there are fewer hops, but more datagrams at once at the nodes that have
children."""
HOPS = 8
"""How many datagrams follow on each other until a change has settled in a large cluster: the register goes
through one tree, and the bits go up and down another."""


def tree_of(live: LiveSet, digest: int) -> SpanningTree:
    """The tree over the live nodes whose root this digest picks. Suspects are excused."""
    return _tree(digest, len(live.ids), live.suspect_mask() if live.suspects else 0)


@lru_cache(maxsize=64)
def _tree(digest: int, size: int, excused: int) -> SpanningTree:
    """A tree, made once for all nodes of a process and all steps of a change."""
    return SpanningTree(digest, size, excused)


class SpanningTree:
    """A tree over the places 0 … `size` - 1. `excused` is a bitmap of places."""

    __slots__ = ("_excused", "_size", "root")

    def __init__(self, digest: int, size: int, excused: int) -> None:
        root = digest % size
        for _ in range(size):
            if not excused >> root & 1:
                break
            root = (root + 1) % size
        self.root = root
        self._size = size
        self._excused = excused

    def parent(self, place: int) -> int | None:
        """The next place above that is not excused; `None` for the root."""
        for above in self.next_above(place):
            if not self._excused >> above & 1:
                return above
        return None

    def children(self, place: int) -> Iterator[int]:
        """The next places below that are not excused."""
        return (below for below in self.next_below(place) if not self._excused >> below & 1)

    def neighbours(self, place: int) -> Iterator[int]:
        """The next places above and below."""
        yield from self.next_above(place)
        yield from self.next_below(place)

    def next_above(self, place: int) -> Iterator[int]:
        """The next places above, up to the first that is not excused."""
        rank = self._rank(place)
        while rank:
            rank = (rank - 1) // BRANCHES
            above = self._place(rank)
            yield above
            if not self._excused >> above & 1:
                return

    def next_below(self, place: int) -> Iterator[int]:
        """The next places below. Behind an excused place, those that follow it are included too."""
        first = self._rank(place) * BRANCHES + 1
        for each in range(first, min(first + BRANCHES, self._size)):
            below = self._place(each)
            yield below
            if self._excused >> below & 1:
                yield from self.next_below(below)

    def height(self, place: int) -> int:
        """How many levels there are below a place."""
        rank, height = self._rank(place), 0
        while (rank := rank * BRANCHES + 1) < self._size:
            height += 1
        return height

    def below(self, place: int) -> int:
        """A bitmap of this place and all places below it, without the excused ones."""
        first = last = self._rank(place)
        if first * BRANCHES + 1 >= self._size:
            return 1 << place & ~self._excused  # a leaf, as most places are
        mask = 0
        while first < self._size:
            last = min(last, self._size - 1)
            mask |= (1 << last + 1) - (1 << first)
            first, last = first * BRANCHES + 1, last * BRANCHES + BRANCHES
        mask <<= self.root
        return (mask | mask >> self._size) & ((1 << self._size) - 1) & ~self._excused

    def _rank(self, place: int) -> int:
        """The number of a place in the tree, counted level by level. The root has 0."""
        return (place - self.root) % self._size

    def _place(self, rank: int) -> int:
        return (rank + self.root) % self._size
