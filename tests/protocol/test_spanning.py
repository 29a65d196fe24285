"""Spanning trees over the live nodes, which aggregate acknowledgement bitmaps and broadcast updates."""

from math import ceil

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossipgroups.protocol.spanning import BRANCHES, SpanningTree


@st.composite
def trees(draw: st.DrawFn) -> tuple[SpanningTree, int, int]:
    """Draw a tree, its size and a bitmap of suspects. At least one node is not a suspect."""
    size = draw(st.integers(1, 700))
    excused = 0
    for index in draw(st.lists(st.integers(0, size - 1), max_size=40)):
        excused |= 1 << index
    if excused == (1 << size) - 1:
        excused = 0
    return SpanningTree(draw(st.integers(0, 2**64 - 1)), size, excused), size, excused


def _required(size: int, excused: int) -> list[int]:
    return [index for index in range(size) if not excused >> index & 1]


@given(trees())
def test_single_root_spans_all_required_nodes(
    given_tree: tuple[SpanningTree, int, int],
) -> None:
    tree, size, excused = given_tree
    required = _required(size, excused)
    (root,) = [index for index in required if tree.parent(index) is None]
    assert tree.below(root) == sum(1 << index for index in required)


@pytest.mark.long
@given(trees())
def test_parent_and_children_are_consistent(given_tree: tuple[SpanningTree, int, int]) -> None:
    tree, size, excused = given_tree
    required = _required(size, excused)
    children = {index: list(tree.children(index)) for index in required}
    assert {child: index for index, direct in children.items() for child in direct} == {
        index: parent for index in required if (parent := tree.parent(index)) is not None
    }
    for index, direct in children.items():
        below = 1 << index
        for child in direct:
            assert not below & tree.below(child), "subtrees must be disjoint"
            below |= tree.below(child)
        assert tree.below(index) == below


@given(trees())
def test_broadcast_reaches_all_nodes_without_relaying_through_suspects(
    given_tree: tuple[SpanningTree, int, int],
) -> None:
    tree, size, excused = given_tree
    origin = _required(size, excused)[-1]
    reached, waiting = {origin}, [origin]
    while waiting:
        index = waiting.pop()
        if not excused >> index & 1:
            new = set(tree.neighbours(index)) - reached
            reached |= new
            waiting += new
    assert reached == set(range(size))


@given(st.integers(1, 700), st.integers(0, 2**64 - 1))
def test_neighbour_relation_is_symmetric_and_minimal(size: int, digest: int) -> None:
    tree = SpanningTree(digest, size, 0)
    pairs = {(index, other) for index in range(size) for other in tree.neighbours(index)}
    assert pairs == {(other, index) for index, other in pairs}
    assert len(pairs) == 2 * (size - 1)


@pytest.mark.parametrize(("size", "hops"), [(1, 0), (2, 1), (17, 1), (18, 2), (273, 2), (274, 3), (4369, 3)])
def test_tree_depth_is_minimal(size: int, hops: int) -> None:
    tree = SpanningTree(5, size, 0)
    deepest = 0
    for index in range(size):
        above, depth = index, 0
        while (parent := tree.parent(above)) is not None:
            above, depth = parent, depth + 1
        deepest = max(deepest, depth)
    assert deepest == hops


def test_root_varies_with_view_digest() -> None:
    size = 100
    roots = {
        next(index for index in range(size) if SpanningTree(digest, size, 0).parent(index) is None)
        for digest in range(0, 7 * size, 7)
    }
    assert len(roots) == size


def test_child_count_is_bounded_when_no_node_is_suspected() -> None:
    tree = SpanningTree(0, 500, 0)
    counts = [len(list(tree.children(index))) for index in range(500)]
    assert max(counts) == BRANCHES
    assert sum(counts) == 499
    assert sum(1 for count in counts if count) == ceil(499 / BRANCHES)


def test_traversal_terminates_when_all_nodes_are_suspected() -> None:
    tree = SpanningTree(2, 5, 0b11111)
    assert [tree.parent(index) for index in range(5)] == [None] * 5
    assert tree.below(2) == 0
    assert list(tree.children(2)) == []
