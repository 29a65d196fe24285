"""Convergence tracking: stamps, bitmaps, tree aggregation, retries, suspects and combined scopes."""

from __future__ import annotations

import random
from collections import Counter

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from gossipgroups.config import Config
from gossipgroups.protocol.convergence.tracker import (
    ASKED,
    IMPATIENCE,
    LONGEST_RETRY,
    RETRY_GROWTH,
    Convergence,
)
from gossipgroups.protocol.ids import NodeId
from gossipgroups.protocol.registers import MAX_COUNTER, hash_bytes
from gossipgroups.protocol.spanning import BRANCHES
from gossipgroups.protocol.swim.live import LiveSet
from gossipgroups.protocol.wire.messages import ROOT, WHOLE, Entry, Scope
from tests.support.nodes import a_live_set, an_id, number_of

CONFIG = Config.lan()
Letter = tuple[int, int, Entry]
"""The target's index, the sender's live set digest, and an entry."""


class Ring:
    """Convergence trackers that have separate live sets and exchange entries directly."""

    def __init__(self, size: int, config: Config = CONFIG) -> None:
        self.live: list[LiveSet] = [a_live_set(*range(size)) for _ in range(size)]
        self.nodes = [
            Convergence(an_id(place), self.live[place], config, random.Random(place)) for place in range(size)
        ]
        self.now = 0.0
        for node in self.nodes:
            node.live_changed((), 0.0)

    def update(self, scope: Scope, digest: int, *places: int) -> None:
        for place in places or range(len(self.nodes)):
            self.nodes[place].update(scope, digest, self.now)

    def pushes(self, place: int) -> list[Letter]:
        return self._letters(place, dict(self.nodes[place].pushes(self.now)))

    def asks(self, place: int) -> list[Letter]:
        return self._letters(place, dict(self.nodes[place].asks(self.now)))

    def _letters(self, place: int, by_target: dict[NodeId, list[Entry]]) -> list[Letter]:
        digest = self.live[place].digest
        return [
            (number_of(target), digest, entry) for target, entries in by_target.items() for entry in entries
        ]

    def deliver(self, letters: list[Letter]) -> list[bool | None]:
        return [self.nodes[target].hear(live, entry, self.now) for target, live, entry in letters]

    def hop(self) -> Counter[int]:
        """Run one synchronous round, and return the number of entries that each node sent."""
        letters = [(place, letter) for place in range(len(self.nodes)) for letter in self.pushes(place)]
        self.deliver([letter for _, letter in letters])
        return Counter(place for place, _ in letters)

    def settle(self) -> None:
        """Run enough rounds to converge, and close all scopes."""
        for _ in range(20):
            self.now += 1
            self.hop()
        for node in self.nodes:
            node.settled()
            assert not node.open


# Merge rules.


def test_view_change_increments_stamp_and_resets_bitmap() -> None:
    ring = Ring(3)
    node = ring.nodes[1]
    before = node.entry(ROOT).stamp
    node.update(ROOT, 7, 0.0)
    assert node.entry(ROOT) == Entry(ROOT, before + 1, 7, b"\x02")
    assert not node.is_settled(ROOT)
    node.update(ROOT, 7, 0.0)
    assert node[ROOT].stamp == before + 1


def test_unsent_stamp_is_reused_for_the_next_view() -> None:
    ring = Ring(3)
    node = ring.nodes[1]
    for digest in (5, 6, 7):
        node.update("g", digest, 0.0)
    assert node.entry("g") == Entry("g", 1, 7, b"\x02")
    node.update("g", 8, 0.0)
    assert node["g"].stamp == 2


def test_converged_stamp_is_not_reused() -> None:
    ring = Ring(1)
    node = ring.nodes[0]
    node.update("g", 5, 0.0)
    assert "g" in node.settled()
    stamp = node["g"].stamp
    node.update("g", 6, 0.0)
    assert node["g"].stamp == stamp + 1


def test_live_set_change_restarts_only_open_scopes() -> None:
    ring = Ring(3)
    ring.update("g", 5)
    ring.settle()
    ring.update("h", 7)  # the tree's root is node 1
    ring.hop()
    node = ring.nodes[1]
    stamps = {scope: node.entry(scope).stamp for scope in (ROOT, "g", "h")}
    assert node["h"].bits != 0b010
    ring.live[1].add(an_id(9))
    node.live_changed((), ring.now)
    assert (node["h"].stamp, node["h"].bits) == (stamps["h"] + 1, 0b0010)
    assert (node[ROOT].stamp, node[ROOT].bits) == (stamps[ROOT] + 1, 0b0010)
    assert node["g"].stamp == stamps["g"]
    assert set(node.open) == {ROOT, "h"}


def test_live_set_change_restarts_unreported_scopes() -> None:
    ring = Ring(3)
    ring.update("g", 5)
    ring.settle()
    node = ring.nodes[1]
    stamp = node["g"].stamp
    ring.live[1].add(an_id(9))
    node.live_changed(["g"], ring.now)
    assert (node["g"].stamp, node["g"].bits) == (stamp + 1, 0b0010)
    assert not node.is_settled("g")


def _entry(node: Convergence, scope: Scope, stamp: int, bits: int) -> Entry:
    return Entry(scope, node[scope].stamp + stamp, node[scope].digest, bytes((bits,)))


def test_higher_stamp_replaces_bitmap_but_keeps_local_bit() -> None:
    ring = Ring(4)
    ring.update("g", 5)
    node = ring.nodes[0]
    stamp = node["g"].stamp
    node.hear(ring.live[0].digest, _entry(node, "g", 0, 0b0010), 0.0)
    assert node.hear(ring.live[0].digest, _entry(node, "g", 3, 0b1000), 0.0) is True
    assert (node["g"].stamp, node["g"].bits) == (stamp + 3, 0b1001)


def test_equal_stamp_merges_bitmaps() -> None:
    ring = Ring(4)
    ring.update("g", 5)
    node = ring.nodes[0]
    assert node.hear(ring.live[0].digest, _entry(node, "g", 0, 0b1010), 0.0) is True
    assert node["g"].bits == 0b1011
    assert node.hear(ring.live[0].digest, _entry(node, "g", 0, 0b1011), 0.0) is False


def test_lower_stamp_is_ignored_and_warrants_a_reply() -> None:
    ring = Ring(4)
    ring.update("g", 5)
    node = ring.nodes[0]
    assert node.hear(ring.live[0].digest, _entry(node, "g", -1, 0b1111), 0.0) is True
    assert node["g"].bits == 0b0001
    assert "g" not in node.settled()


def test_entry_with_mismatched_digest_or_scope_is_not_merged() -> None:
    ring = Ring(4)
    ring.update("g", 5)
    node = ring.nodes[0]
    before = node.entry("g")
    assert node.hear(ring.live[0].digest, Entry("g", 99, 6, b"\x0f"), 0.0) is None
    assert node.hear(ring.live[0].digest ^ 1, _entry(node, "g", 9, 0b1111), 0.0) is None
    assert node.hear(ring.live[0].digest, Entry("unknown", 99, 5, b"\x0f"), 0.0) is None
    assert node.entry("g") == before


def test_early_entry_applies_once_the_view_catches_up() -> None:
    ring = Ring(4)
    ring.update("g", 5)
    node, stamp = ring.nodes[0], ring.nodes[0]["g"].stamp
    ring.live[1].add(an_id(9))  # node 0's future live set
    soon = ring.live[1].digest
    assert node.hear(soon, Entry("g", stamp + 2, 6, b"\x06"), 0.0) is None
    assert node.hear(soon, Entry("g", stamp + 2, 6, b"\xe8"), 0.0) is None
    node.update("g", 6, 0.0)
    assert node["g"].bits == 0b1, "the entry must not apply to the old live set"
    ring.live[0].add(an_id(9))
    node.live_changed((), 0.0)
    assert (node["g"].stamp, node["g"].bits) == (stamp + 2, 0b01111)


def test_early_entry_survives_simultaneous_view_and_live_set_changes() -> None:
    ring = Ring(4)
    ring.update("g", 5)
    node = ring.nodes[0]
    ring.live[1].add(an_id(9))
    soon = ring.live[1].digest
    whole = node[WHOLE].digest ^ node[ROOT].digest ^ 6
    node.hear(soon, Entry(ROOT, 50, 6, b"\x1e"), 0.0)
    node.hear(soon, Entry(WHOLE, 50, whole, b"\x1e"), 0.0)
    ring.live[0].add(an_id(9))
    node.update(ROOT, 6, 0.0)
    node.live_changed((ROOT,), 0.0)
    assert (node[ROOT].stamp, node[ROOT].bits) == (50, 0b11111)
    assert (node[WHOLE].stamp, node[WHOLE].bits) == (50, 0b11111)


def test_reverted_live_set_change_keeps_the_bitmap() -> None:
    ring = Ring(3)
    ring.update("g", 5)
    node = ring.nodes[0]
    node.hear(ring.live[0].digest, _entry(node, "g", 0, 0b010), 0.0)
    before = node.entry("g")
    ring.live[0].remove(an_id(2))
    ring.live[0].add(an_id(2))
    node.live_changed((), 0.0)
    assert node.entry("g") == before
    assert not node.is_settled("g")


def test_changes_converge_at_the_maximum_stamp() -> None:
    ring = Ring(2)
    ring.update("g", 5)
    for node in ring.nodes:
        node.hear(ring.live[0].digest, Entry("g", MAX_COUNTER, 5, b"\x03"), 0.0)
    for digest in (6, 7, 8):
        ring.update("g", digest)
        ring.settle()


def test_expired_or_stale_early_entry_is_ignored() -> None:
    ring = Ring(4)
    node, live = ring.nodes[0], ring.live[0].digest
    node.hear(live, Entry("g", 1, 5, b"\x0e"), 0.0)
    node.update("g", 5, CONFIG.settle_retry)
    assert node.entry("g").bits == b"\x01"
    node.hear(live, Entry("g", 1, 6, b"\x0e"), 1.0)
    node.update("g", 6, 1.0)
    assert (node["g"].stamp, node["g"].bits) == (2, 0b1)


def test_bits_beyond_the_live_set_are_ignored() -> None:
    ring = Ring(2)
    ring.update("g", 5)
    node = ring.nodes[0]
    node.hear(ring.live[0].digest, Entry("g", node["g"].stamp, 5, b"\xff" * 8), 0.0)
    assert node["g"].bits == 0b11


def test_converged_scopes_are_returned_once_with_root_first() -> None:
    ring = Ring(2)
    node = ring.nodes[0]
    for scope in ("g", ROOT, "a"):
        node.update(scope, 5, 0.0)
    assert node.settled() == []
    for scope in ("g", ROOT, "a"):
        node.hear(ring.live[0].digest, _entry(node, scope, 0, 0b10), 0.0)
    assert node.settled() == [ROOT, "a", "g"]
    assert node.settled() == []
    assert all(node.is_settled(scope) for scope in (ROOT, "a", "g"))


def test_entry_for_new_live_set_restarts_converged_scope() -> None:
    ring = Ring(3)
    ring.update("g", 5)
    ring.settle()
    node, live = ring.nodes[0], ring.live[0]
    stamp = node["g"].stamp
    live.add(an_id(3))
    node.live_changed((), ring.now)
    assert node.hear(live.digest, Entry("g", 1, 5, b"\x08"), ring.now) is True
    assert (node["g"].stamp, node["g"].bits) == (stamp + 1, 0b0001)
    # A lower stamp adds no information, so the scope stays closed.
    assert node.is_settled("g")
    node.hear(live.digest, Entry("g", stamp + 5, 5, b"\x08"), ring.now)
    assert node["g"].bits == 0b1001
    assert not node.is_settled("g")


def test_convergence_does_not_wait_for_suspects() -> None:
    ring = Ring(3)
    node = ring.nodes[0]
    node.update("g", 5, 0.0)
    node.hear(ring.live[0].digest, _entry(node, "g", 0, 0b010), 0.0)
    assert "g" not in node.settled()
    ring.live[0].suspects.add(an_id(2))
    assert "g" in node.settled()


def test_lone_and_departed_nodes_wait_only_for_live_peers() -> None:
    ring = Ring(1)
    ring.update("g", 5)
    assert ring.nodes[0].settled() == [ROOT, "g"]
    pair = Ring(2)
    pair.live[0].remove(an_id(0))
    node = pair.nodes[0]
    node.live_changed((), 0.0)
    assert node[ROOT].bits == 0
    assert node.settled() == []
    assert pair.pushes(0) == []
    node.hear(pair.live[0].digest, _entry(node, ROOT, 0, 0b1), 0.0)
    assert node.settled() == [ROOT]


# Bitmap propagation.


@pytest.mark.parametrize("size", [*range(2, 20), 31, 100, 273, 274])
def test_tree_converges_with_two_datagrams_per_node(size: int) -> None:
    ring = Ring(size)
    ring.settle()
    ring.update(ROOT, 5)
    sent: Counter[int] = Counter()
    hops = 2 * (1 if size <= 1 + BRANCHES else 2 if size <= 1 + BRANCHES + BRANCHES**2 else 3)
    for hop in range(hops):
        assert not all(node.is_settled(ROOT) for node in ring.nodes), hop
        sent += ring.hop()
        for node in ring.nodes:
            node.settled()
    assert all(node.is_settled(ROOT) for node in ring.nodes)
    assert sent.total() == 2 * (size - 1)
    assert ring.hop() == Counter()


@pytest.mark.parametrize("size", [3, 8, 13])
def test_silent_suspect_does_not_prevent_convergence(size: int) -> None:
    ring = Ring(size)
    ring.settle()
    ring.update(ROOT, 5, *range(1, size))
    for live in ring.live:
        live.suspects.add(an_id(0))
    settled: set[int] = set()
    for _ in range(200):
        ring.now += 0.05
        for place in range(1, size):
            for letter in ring.pushes(place) + ring.asks(place):
                target = letter[0]
                if target != 0 and ring.deliver([letter]) == [True]:
                    ring.deliver([(place, ring.live[target].digest, ring.nodes[target].entry(ROOT))])
        settled |= {place for place in range(1, size) if ring.nodes[place].settled() == [ROOT]}
    assert settled == set(range(1, size))


def test_paced_entries_are_sent_after_the_delay() -> None:
    ring = Ring(4)
    ring.settle()
    ring.update("g", 1)
    assert len(ring.pushes(0)) == 1
    ring.update("h", 2)
    assert ring.pushes(0) == []
    assert ring.nodes[0].deadline == pytest.approx(ring.now + CONFIG.settle_pace)
    ring.now += CONFIG.settle_pace
    assert [letter[2].scope for letter in ring.pushes(0)] == ["h"]


def test_retries_poll_parent_then_random_peers() -> None:
    ring = Ring(6)
    ring.settle()
    ring.update("g", 1)  # the tree's root is node 1
    node = ring.nodes[0]
    node.hear(ring.live[0].digest, _entry(node, "g", 0, 0b011110), ring.now)
    ring.pushes(0)
    assert ring.asks(0) == []
    assert node.deadline == pytest.approx(ring.now + CONFIG.settle_retry)
    ring.now = node["g"].retry_at
    assert [letter[0] for letter in ring.asks(0)] == [1]
    targets = set()
    for _ in range(30):
        ring.now = node["g"].retry_at
        asked = {letter[0] for letter in ring.asks(0)}
        assert {1, 5} <= asked <= {1, 2, 3, 4, 5}
        assert len(asked) <= 3
        targets |= asked
    assert targets == {1, 2, 3, 4, 5}


def test_missing_descendants_are_polled_early() -> None:
    ring = Ring(8)
    ring.settle()
    ring.update("g", 0)
    ring.update("g", 8)  # the tree's root is node 0
    node = ring.nodes[0]
    node.hear(ring.live[0].digest, _entry(node, "g", 0, 0b00001111), ring.now)
    assert node["g"].retry_at == pytest.approx(ring.now + IMPATIENCE * CONFIG.settle_retry)
    ring.now = node["g"].retry_at
    asked = {letter[0] for letter in ring.asks(0)}
    assert len(asked) == ASKED
    assert asked <= {4, 5, 6, 7}


def test_retry_backoff_is_capped_and_resets_on_progress() -> None:
    ring = Ring(6)
    ring.settle()
    ring.update("g", 1)
    node = ring.nodes[0]
    waits = []
    for _ in range(12):
        ring.now = node["g"].retry_at
        ring.asks(0)
        waits.append((node["g"].retry_at - ring.now) / CONFIG.settle_retry)
    for number, wait in enumerate(waits):
        limit = min(RETRY_GROWTH ** (number + 1), LONGEST_RETRY)
        assert 0.75 * limit - 1e-6 <= wait <= 1.25 * limit + 1e-6
    node.hear(ring.live[0].digest, _entry(node, "g", 0, 0b100), ring.now)
    assert node["g"].retry_at == pytest.approx(ring.now + CONFIG.settle_retry)


def test_lone_node_sends_no_polls() -> None:
    ring = Ring(1)
    ring.update("g", 1)
    ring.now = 100.0
    assert ring.asks(0) == []


def test_polling_recovers_from_lost_pushes() -> None:
    ring = Ring(9)
    ring.settle()
    ring.update("g", 1)
    for place in range(9):
        ring.pushes(place)
    for _ in range(400):
        if not any(node.open for node in ring.nodes):
            break
        ring.now += 0.05
        for place in range(9):
            for letter in ring.asks(place):
                target = letter[0]
                if ring.deliver([letter]) == [True]:
                    ring.deliver([(place, ring.live[target].digest, ring.nodes[target].entry("g"))])
            ring.nodes[place].settled()
    assert not any(node.open for node in ring.nodes)


# Many scopes.


MANY = [f"g{number}" for number in range(CONFIG.settle_together + 1)]


def test_many_scopes_converge_as_one() -> None:
    ring = Ring(8)
    ring.settle()
    for number, group in enumerate(MANY):
        ring.update(group, number + 1)
    sent: Counter[int] = Counter()
    for _ in range(3):
        sent += ring.hop()
    assert sent.total() == 2 * 7
    assert all(node.settled() == [WHOLE, *MANY] for node in ring.nodes)


def test_combined_scopes_share_one_retry_timer() -> None:
    ring = Ring(8)
    ring.settle()
    for number, group in enumerate(MANY):
        ring.update(group, number + 1)
    node = ring.nodes[0]
    ring.pushes(0)
    for _ in range(20):
        ring.now = node.deadline
        assert {entry.scope for _, _, entry in ring.asks(0)} == {WHOLE}


def test_few_scopes_converge_separately() -> None:
    ring = Ring(8)
    ring.settle()
    for number, group in enumerate(MANY[1:]):
        ring.update(group, 8 * number + 1)  # every tree's root is node 1
    letters = ring.pushes(0)
    assert {letter[2].scope for letter in letters} == set(MANY[1:])


def test_whole_scope_does_not_converge_while_any_scope_differs() -> None:
    ring = Ring(2)
    ring.settle()
    for number, group in enumerate(MANY):
        ring.update(group, number + 1)
    ring.update(MANY[0], 77, 1)
    for _ in range(4):
        ring.hop()
    assert [node.settled() for node in ring.nodes] == [[], []]


def test_whole_digest_is_independent_of_update_order() -> None:
    one, other = Ring(1), Ring(1)
    for scope, digest in ((ROOT, 3), ("g", 5), ("h", 6)):
        one.update(scope, digest)
    for scope, digest in (("h", 9), ("g", 5), ("h", 6), (ROOT, 3), ("x", 8)):
        other.update(scope, digest)
    other.nodes[0].forget("x")
    other.nodes[0].forget("unknown")
    assert one.nodes[0][WHOLE].digest == other.nodes[0][WHOLE].digest == 3 ^ 5 ^ 6
    assert "x" not in other.nodes[0].open


def test_empty_group_accepts_entries_from_peers() -> None:
    node = Ring(2).nodes[0]
    node.add("g")
    node.add("g")
    assert node.is_settled("g")
    assert node.hear(node._live.digest, Entry("g", 4, 0, b"\x02"), 0.0) is True
    assert (node["g"].stamp, node["g"].bits) == (4, 0b11)


def test_live_set_change_restarts_the_whole_scope() -> None:
    ring = Ring(9)
    ring.settle()
    node = ring.nodes[8]
    for number, group in enumerate(MANY):
        node.update(group, number + 1, ring.now)
    ring.live[8].remove(an_id(0))
    node.live_changed((), ring.now)
    letters = ring.pushes(8)
    ring.now += 10
    letters += ring.asks(8)
    assert letters
    for _, _, entry in letters:
        assert int.from_bytes(entry.bits, "big") == 1 << 7


@settings(max_examples=60)
@given(st.integers(0, 2**32), st.integers(2, 5), st.floats(0, 0.5))
def test_converged_view_was_seen_by_every_live_node(seed: int, size: int, lost: float) -> None:
    """Safety holds under loss, delay, duplication and reordering while views and live sets change."""
    chance = random.Random(seed)
    config = CONFIG.but(settle_together=1) if seed % 2 else CONFIG
    ring = Ring(size, config)
    scopes: list[Scope] = [ROOT, "g", "h"]
    digests: dict[tuple[int, Scope], int] = {}
    held: list[set[tuple[Scope, int, int]]] = [set() for _ in range(size)]
    flying: list[Letter] = []

    def note(place: int) -> None:
        for scope in scopes:
            held[place].add((scope, digests.get((place, scope), 0), ring.live[place].digest))

    for place in range(size):
        ring.nodes[place].add("g")
        ring.nodes[place].add("h")
        note(place)
    reports = 0
    for step in range(150):
        ring.now += chance.choice([0.0, 0.01, 0.2])
        place = chance.randrange(size)
        node, live = ring.nodes[place], ring.live[place]
        action = chance.random()
        if action < 0.12 and step < 110:
            scope = chance.choice(scopes)
            digest = hash_bytes(f"{scope} {chance.randrange(3)}".encode())
            digests[place, scope] = digest
            node.update(scope, digest, ring.now)
        elif action < 0.18 and step < 110:
            other = an_id(chance.randrange(size))
            if other in live and other != an_id(place):
                live.remove(other)
            elif other not in live:
                live.add(other)
            node.live_changed((), ring.now)
        elif action < 0.6:
            flying += ring.pushes(place) + ring.asks(place)
        elif flying:
            letter = flying[chance.randrange(len(flying))]
            if chance.random() < 0.7:
                flying.remove(letter)
            if chance.random() >= lost and ring.deliver([letter]) == [True]:
                target, _, entry = letter
                answer = ring.nodes[target].entry(entry.scope)
                flying.append((place, ring.live[target].digest, answer))
        for each in range(size):
            note(each)
        for scope in node.settled():
            if scope == WHOLE:
                continue
            reports += 1
            claim = (scope, digests.get((place, scope), 0), live.digest)
            for node_id in live.ids:
                assert claim in held[number_of(node_id)], (step, place, scope)
