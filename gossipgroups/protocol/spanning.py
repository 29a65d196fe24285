"""Spanning trees over the live nodes, for rumours and acknowledgement bitmaps.

Nodes with the same live set and suspects compute the same tree. A digest selects the root, which balances the
load across views and registers. A broadcast to n nodes takes n - 1 datagrams and at most twice the tree's
depth in hops. Aggregating and then broadcasting takes twice as many datagrams. Excluded nodes are bypassed in
both directions.
"""

from collections.abc import Iterator
from functools import lru_cache

from gossipgroups.protocol.swim.live import LiveSet

BRANCHES = 16
"""Branching factor. A higher value means fewer hops, but larger bursts at interior nodes."""
HOPS = 8
"""Hops to converge in a large cluster: the register crosses one tree, and acks go up and down another."""


def tree_of(live: LiveSet, digest: int) -> SpanningTree:
    """Return the tree over the live nodes whose root `digest` selects, with suspects excluded."""
    size = len(live.ids)
    # Reduce the digest first, so that thousands of open scopes share a few cached trees.
    return _tree(digest % size, size, live.suspect_mask() if live.suspects else 0)


@lru_cache(maxsize=64)
def _tree(digest: int, size: int, excluded: int) -> SpanningTree:
    return SpanningTree(digest, size, excluded)


class SpanningTree:
    """A tree over the indices in `range(size)`. `excluded` is a bitmap of the indices to bypass."""

    __slots__ = ("_excluded", "_size", "root")

    def __init__(self, digest: int, size: int, excluded: int) -> None:
        root = digest % size
        for _ in range(size):
            if not excluded >> root & 1:
                break
            root = (root + 1) % size
        self.root = root
        self._size = size
        self._excluded = excluded

    def parent(self, index: int) -> int | None:
        """Return the nearest ancestor that is not excluded, or `None` for the root."""
        for above in self.next_above(index):
            if not self._excluded >> above & 1:
                return above
        return None

    def children(self, index: int) -> Iterator[int]:
        """Return the nearest descendants that are not excluded."""
        return (below for below in self.next_below(index) if not self._excluded >> below & 1)

    def neighbours(self, index: int) -> Iterator[int]:
        """Yield the adjacent indices in both directions."""
        yield from self.next_above(index)
        yield from self.next_below(index)

    def next_above(self, index: int) -> Iterator[int]:
        """Yield the ancestors, up to and including the first that is not excluded."""
        rank = self._rank(index)
        while rank:
            rank = (rank - 1) // BRANCHES
            above = self._index(rank)
            yield above
            if not self._excluded >> above & 1:
                return

    def next_below(self, index: int) -> Iterator[int]:
        """Yield the children and, recursively, the children of any that are excluded."""
        first = self._rank(index) * BRANCHES + 1
        for rank in range(first, min(first + BRANCHES, self._size)):
            below = self._index(rank)
            yield below
            if self._excluded >> below & 1:
                yield from self.next_below(below)

    def height(self, index: int) -> int:
        """Return the number of levels below `index`."""
        rank, height = self._rank(index), 0
        while (rank := rank * BRANCHES + 1) < self._size:
            height += 1
        return height

    def below(self, index: int) -> int:
        """Return a bitmap of the subtree rooted at `index`, without the excluded indices."""
        first = last = self._rank(index)
        if first * BRANCHES + 1 >= self._size:
            return 1 << index & ~self._excluded  # fast path for leaves
        mask = 0
        while first < self._size:
            last = min(last, self._size - 1)
            mask |= (1 << last + 1) - (1 << first)
            first, last = first * BRANCHES + 1, last * BRANCHES + BRANCHES
        mask <<= self.root
        return (mask | mask >> self._size) & ((1 << self._size) - 1) & ~self._excluded

    def _rank(self, index: int) -> int:
        """Return the breadth-first position of `index`, starting with 0 at the root."""
        return (index - self.root) % self._size

    def _index(self, rank: int) -> int:
        return (rank + self.root) % self._size
