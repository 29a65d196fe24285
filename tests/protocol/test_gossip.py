"""Whom news goes to: along trees what is about groups, at random the rest."""

from __future__ import annotations

from collections import Counter

import pytest

from gossipgroups.config import Config
from gossipgroups.events import GroupCreated
from gossipgroups.protocol.gossip import BESIDE_TREES
from gossipgroups.protocol.groups.rules import Create, Join
from gossipgroups.protocol.node import LONGEST_LAG, Node
from gossipgroups.protocol.spanning import BRANCHES
from gossipgroups.protocol.status import Status
from gossipgroups.protocol.wire.messages import AskSettling, Rumours
from tests.support.nodes import NOTHING, Wire, opened

LAN = Config.lan()
NODES = 40


def _at_rest(nodes: int = NODES, seed: int = 1) -> Wire:
    wire = Wire(nodes, seed=seed)
    assert wire.run_until(wire.agree, 5)
    wire.run(3)
    wire.sent.clear()
    return wire


def _told(wire: Wire, *, alone: bool = False) -> list[tuple[Node, Node]]:
    """Who has sent rumours to whom; `alone`: in datagrams with nothing else."""
    which = all if alone else any
    at = {node.state.own.address: node for node in wire.nodes}
    return [
        (source, at[target])
        for _, source, datagram, target in wire.sent
        if which(isinstance(section, Rumours) for section in opened(datagram).sections)
    ]


def _come_to_all(wire: Wire, group: str, within: float) -> bool:
    """Whether all that run hear of a group within so many seconds."""
    return wire.run_until(lambda: all(group in node.state.replica.groups for node in wire.running), within)


def test_news_of_a_group_comes_to_all_in_few_hops_with_about_two_datagrams_each() -> None:
    wire = _at_rest()
    wire.submit(wire.nodes[7], Create("g"))
    started = wire.now
    assert _come_to_all(wire, "g", LAN.gossip_interval / 2)
    assert wire.now - started <= 4.01 * wire.delay, "two hops up to the root, and two down"
    wire.run(LAN.gossip_interval / 4)
    # Each edge of the tree once, or twice where both ends had it from others at the same time.
    assert len(_told(wire, alone=True)) <= 2 * (NODES - 1) + BESIDE_TREES * NODES
    assert max(Counter(source for source, _ in _told(wire)).values()) >= BRANCHES


def test_news_of_a_node_goes_to_as_many_as_a_round_has() -> None:
    wire = _at_rest()
    node = wire.nodes[3]
    told = node.state.own.become(Status.ALIVE, 1)
    node._merge(told, wire.now)
    wire.turn(node)
    assert len(_told(wire)) == LAN.fanout


@pytest.mark.usefixtures("untraced_test")
@pytest.mark.parametrize("first", [1, 9, 17, 25, 33])
def test_the_news_comes_to_all_past_a_node_that_is_gone_and_not_missed_yet(first: int) -> None:
    wire = _at_rest()
    for node in wire.nodes[first : first + 6]:
        wire.crash(node)
    wire.submit(wire.nodes[0], Create("g"))
    assert _come_to_all(wire, "g", 3 * LAN.gossip_interval)


def test_when_few_are_there_all_are_told_at_once() -> None:
    wire = _at_rest(LAN.fanout + 1)
    wire.submit(wire.nodes[1], Create("g"))
    assert [source for source, _ in _told(wire)] == [wire.nodes[1]] * LAN.fanout


def test_much_at_once_goes_to_as_many_as_a_round_has() -> None:
    wire = _at_rest()
    node = wire.nodes[3]
    for each in range(3):
        node.submit(Join(f"g{each}", "a", NOTHING, create=True), wire.now)
    wire.turn(node)
    assert 1 <= len(_told(wire, alone=True)) <= LAN.fanout, "some bring bits, too"
    assert all(_come_to_all(wire, f"g{each}", 1) for each in range(3))


def test_news_goes_on_at_random_when_the_budget_is_too_small_for_a_tree() -> None:
    wire = Wire(NODES, config=LAN.but(news_rate=4 * LAN.fanout))
    assert wire.run_until(wire.agree, 5)
    wire.run(3)
    for each in range(4):
        wire.sent.clear()
        group = f"g{each}"
        wire.submit(wire.nodes[each], Create(group))
        assert _come_to_all(wire, group, 3)
        assert max(Counter(source for source, _ in _told(wire, alone=True)).values()) < BRANCHES
        wire.run(2)


def test_a_rumour_is_told_again_after_the_interval_while_it_has_not_settled() -> None:
    wire = _at_rest()
    asleep = wire.nodes[9]
    wire.pause(asleep)
    wire.submit(wire.nodes[0], Create("g"))
    wire.run(LAN.gossip_interval / 2)
    wire.sent.clear()
    wire.run(LAN.gossip_interval)
    rounds = [source for source, _ in _told(wire)]
    assert len(rounds) >= LAN.fanout * (NODES - 1) / 2, "each node that has it tells it again"


@pytest.mark.parametrize("knows", [True, False])
@pytest.mark.parametrize(("delay", "seed"), [(LONGEST_LAG, 1), (0.06, 7)])  # above it, some seeds ask once
def test_who_knows_that_datagrams_wait_does_not_ask_for_them(knows: bool, delay: float, seed: int) -> None:
    wire = _at_rest(seed=seed)
    wire.delay = delay
    wire.lag = wire.delay if knows else 0.0
    wire.submit(wire.nodes[0], Create("g"))
    assert wire.run_until(lambda: all(GroupCreated("g", True) in wire.events[node] for node in wire.nodes), 2)
    asks = [
        each for *_, data, _ in wire.sent for each in opened(data).sections if isinstance(each, AskSettling)
    ]
    repeats = len(_told(wire, alone=True)) - (NODES - 1) * (1 + BESIDE_TREES)
    assert bool(asks) is not knows
    assert (repeats > NODES / 4) is not knows
