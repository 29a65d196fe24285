"""Gossip targets: group updates follow spanning trees, and other rumours go to random peers."""

from collections import Counter

import pytest

from gossipgroups.config import Config
from gossipgroups.events import GroupCreated
from gossipgroups.protocol.gossip import EXTRA_COPY_PROBABILITY
from gossipgroups.protocol.groups.rules import Create, Join
from gossipgroups.protocol.node import MAX_LAG, Node
from gossipgroups.protocol.spanning import BRANCHES, tree_of
from gossipgroups.protocol.status import Status
from gossipgroups.protocol.wire.messages import AckRequest, Rumours
from tests.support.nodes import NOTHING, Wire, a_node, an_id, opened

LAN = Config.lan()
NODES = 40


def _idle_cluster(nodes: int = NODES, seed: int = 1) -> Wire:
    wire = Wire(nodes, seed=seed)
    assert wire.run_until(wire.agree, 5)
    wire.run(3)
    wire.sent.clear()
    return wire


def _rumour_sends(wire: Wire, *, alone: bool = False) -> list[tuple[Node, Node]]:
    """Return the sender and receiver of each datagram with rumours. `alone` excludes piggybacked ones."""
    which = all if alone else any
    at = {node.state.own.address: node for node in wire.nodes}
    return [
        (source, at[target])
        for _, source, datagram, target in wire.sent
        if which(isinstance(section, Rumours) for section in opened(datagram).sections)
    ]


def _reaches_all(wire: Wire, group: str, within: float) -> bool:
    """Return whether all running nodes learn of a group within `within` seconds."""
    return wire.run_until(lambda: all(group in node.state.replica.groups for node in wire.running), within)


@pytest.mark.long
def test_group_update_spreads_in_few_hops_and_datagrams() -> None:
    wire = _idle_cluster()
    wire.submit(wire.nodes[7], Create("g"))
    started = wire.now
    assert _reaches_all(wire, "g", LAN.gossip_interval / 2)
    assert wire.now - started <= 4.01 * wire.delay, "two hops up to the root, and two down"
    wire.run(LAN.gossip_interval / 4)
    # Each tree edge is used once, or twice if both ends received the update simultaneously.
    assert len(_rumour_sends(wire, alone=True)) <= 2 * (NODES - 1) + EXTRA_COPY_PROBABILITY * NODES
    assert max(Counter(source for source, _ in _rumour_sends(wire)).values()) >= BRANCHES


@pytest.mark.long
def test_node_update_goes_to_fanout_peers() -> None:
    wire = _idle_cluster()
    node = wire.nodes[3]
    register = node.state.own.become(Status.ALIVE, 1)
    node._merge(register, wire.now)
    wire.turn(node)
    assert len(_rumour_sends(wire)) == LAN.fanout


@pytest.mark.long
@pytest.mark.usefixtures("untraced_test")
@pytest.mark.parametrize("first", [1, 9, 17, 25, 33])
def test_update_spreads_past_undetected_crashed_nodes(first: int) -> None:
    wire = _idle_cluster()
    for node in wire.nodes[first : first + 6]:
        wire.crash(node)
    wire.submit(wire.nodes[0], Create("g"))
    assert _reaches_all(wire, "g", 3 * LAN.gossip_interval)


def test_small_cluster_receives_update_directly() -> None:
    wire = _idle_cluster(LAN.fanout + 1)
    wire.submit(wire.nodes[1], Create("g"))
    assert [source for source, _ in _rumour_sends(wire)] == [wire.nodes[1]] * LAN.fanout


@pytest.mark.long
def test_update_burst_goes_to_at_most_fanout_peers() -> None:
    wire = _idle_cluster()
    node = wire.nodes[3]
    for number in range(3):
        node.submit(Join(f"g{number}", "a", NOTHING, create=True), wire.now)
    wire.turn(node)
    assert 1 <= len(_rumour_sends(wire, alone=True)) <= LAN.fanout, "some datagrams also carry ack bitmaps"
    assert all(_reaches_all(wire, f"g{number}", 1) for number in range(3))


@pytest.mark.long
def test_low_rate_limit_falls_back_to_random_gossip() -> None:
    wire = Wire(NODES, config=LAN.but(news_rate=4 * LAN.fanout))
    assert wire.run_until(wire.agree, 5)
    wire.run(3)
    for number in range(4):
        wire.sent.clear()
        group = f"g{number}"
        wire.submit(wire.nodes[number], Create(group))
        assert _reaches_all(wire, group, 3)
        assert max(Counter(source for source, _ in _rumour_sends(wire, alone=True)).values()) < BRANCHES
        wire.run(2)


@pytest.mark.long
def test_unconverged_rumour_is_retransmitted_after_gossip_interval() -> None:
    wire = _idle_cluster()
    paused = wire.nodes[9]
    wire.pause(paused)
    wire.submit(wire.nodes[0], Create("g"))
    wire.run(LAN.gossip_interval / 2)
    wire.sent.clear()
    wire.run(LAN.gossip_interval)
    rounds = [source for source, _ in _rumour_sends(wire)]
    assert len(rounds) >= LAN.fanout * (NODES - 1) / 2, "every node with the rumour must retransmit it"


@pytest.mark.long
@pytest.mark.parametrize("knows", [True, False])
@pytest.mark.parametrize("delay", [MAX_LAG, 0.06])
def test_known_receive_lag_suppresses_retries(knows: bool, delay: float) -> None:
    wire = _idle_cluster()
    wire.delay = delay
    wire.lag = wire.delay if knows else 0.0
    wire.submit(wire.nodes[0], Create("g"))
    assert wire.run_until(lambda: all(GroupCreated("g", True) in wire.events[node] for node in wire.nodes), 2)
    requests = [
        section
        for *_, data, _ in wire.sent
        for section in opened(data).sections
        if isinstance(section, AckRequest)
    ]
    repeats = len(_rumour_sends(wire, alone=True)) - (NODES - 1) * (1 + EXTRA_COPY_PROBABILITY)
    if knows:  # a deep branch of the tree can still cause a request
        assert max(len(requests), repeats) < NODES / 3
    else:
        assert len(requests) > 2 * NODES


@pytest.mark.parametrize(("round_trip", "targets"), [(LAN.settle_pace, 1), (4 * LAN.settle_pace, 4)])
def test_new_node_is_announced_directly_to_all_of_a_small_and_distant_cluster(round_trip, targets):
    (node,) = Wire(1).nodes
    for number in range(1, 5):
        node._merge(a_node(number), 0.0)
    node._prober.round_trips.mean = round_trip
    live = node.state.live
    tree = tree_of(live, live.index(an_id(1)))  # this node and the new one are leaves
    assert len(node._gossip._tree_targets([tree], newcomers={an_id(2)})) == targets
