"""Many capability updates: made together, so that they cost little and hold up no join or leave."""

from __future__ import annotations

import random
from dataclasses import replace
from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossipgroups.config import Config
from gossipgroups.errors import CoordinatorClosed, LimitExceeded, MemberNotJoined
from gossipgroups.events import MemberJoinedGroup
from gossipgroups.protocol.batching.delayed_updates import PATIENCE, DelayedUpdates
from gossipgroups.protocol.batching.schedule import FURTHEST, UPDATE_RATE, BatchSchedule
from gossipgroups.protocol.convergence.operations import Applied, Done, Refused
from gossipgroups.protocol.groups.rules import Command, Join, Leave, Settle, Update
from gossipgroups.protocol.node import Node
from gossipgroups.protocol.registers import (
    MAX_COUNTER,
    PresenceRegister,
    encode_capabilities,
)
from gossipgroups.protocol.snapshot import Snapshot
from gossipgroups.protocol.spanning import tree_of
from gossipgroups.protocol.swim.order import ProbeOrder
from tests.support.nodes import NOTHING, Wire, a_live_set, an_id

RATE = 5
"""Updates of each member in a second."""


def a_group(nodes: int, *, seed: int = 1) -> Wire:
    """Nodes that each have a member `m<place>` in the group `g`."""
    wire = Wire(nodes, seed=seed)
    assert wire.run_until(wire.agree, 10)
    for place, node in enumerate(wire.nodes):
        wire.submit(node, Join("g", f"m{place}", NOTHING, create=True))
        wire.run(0.1)
    assert wire.run_until(wire.agree, 10)
    return wire


def update_all(wire: Wire, seconds: float) -> None:
    """Let each member update its capabilities `RATE` times a second, one after the other."""
    for _ in range(round(seconds * RATE)):
        for place, node in enumerate(wire.nodes):
            if node not in wire.crashed and f"m{place}" in node.state.views["g"]:
                wire.submit(node, Update("g", f"m{place}", encode_capabilities(wire.now)))
            wire.run(1 / RATE / len(wire.nodes))


def seconds_until_done(wire: Wire, node: Node, command: Command) -> float:
    began, number = wire.now, wire.submit(node, command)
    assert wire.run_until(lambda: Done(number, True) in wire.outcomes[node], 10)
    return wire.now - began


def shown(node: Node, member: str) -> object:
    """The capabilities of a member as the application sees them."""
    node.state.changed_groups.add("g")
    return Snapshot().next(node.state, 0).capabilities("g", member)


def make_busy(node: Node, now: float) -> None:
    """Let a node believe that many members update their capabilities."""
    for number in range(100):
        node._updater.schedule.updated("g", f"another {number}", now)


def test_a_single_update_is_made_at_once() -> None:
    wire = a_group(3)
    assert seconds_until_done(wire, wire.nodes[0], Update("g", "m0", b"\x01")) < 0.05


def test_a_member_that_waits_for_each_of_its_updates_is_not_slowed_down() -> None:
    wire = a_group(3)
    for number in range(100):
        capabilities = encode_capabilities(number)
        assert seconds_until_done(wire, wire.nodes[0], Update("g", "m0", capabilities)) < 0.05


@pytest.mark.usefixtures("untraced_test")
def test_many_updates_take_few_datagrams(monkeypatch: pytest.MonkeyPatch) -> None:
    sent = []
    for is_on in (BatchSchedule.is_on, lambda self, now: False):
        monkeypatch.setattr(BatchSchedule, "is_on", is_on)
        wire = a_group(16)
        update_all(wire, 1)
        before = len(wire.sent)
        update_all(wire, 2)
        sent.append(len(wire.sent) - before)
    assert sent[0] < sent[1] / 4


@pytest.mark.usefixtures("untraced_test")
def test_joins_and_leaves_do_not_wait_for_many_updates() -> None:
    wire = a_group(16)
    update_all(wire, 2)
    for node in wire.nodes[:5]:
        assert seconds_until_done(wire, node, Join("g", f"another of {node.state.own.name}", NOTHING)) < 0.1
        assert seconds_until_done(wire, node, Leave("g", f"another of {node.state.own.name}")) < 0.1
        update_all(wire, 0.4)


@pytest.mark.usefixtures("untraced_test")
@pytest.mark.parametrize("loss", [0.0, 0.1])
def test_all_nodes_get_the_last_update_of_each_member(loss: float) -> None:
    wire, chance = a_group(20), random.Random(1)
    wire.cut = lambda source, target: chance.random() < loss
    update_all(wire, 3)
    last = {}
    for place, node in enumerate(wire.nodes):
        last[f"m{place}"] = f"last of {place}"
        wire.submit(node, Update("g", f"m{place}", encode_capabilities(last[f"m{place}"])))
    wire.run(5)
    assert wire.agree()
    for node in wire.nodes:
        assert {member: shown(node, member) for member in last} == last


@pytest.mark.usefixtures("untraced_test")
def test_a_node_that_dies_does_not_cut_off_those_below_it_in_the_tree() -> None:
    wire = a_group(20)
    update_all(wire, 1)
    for node in wire.nodes[:3]:
        wire.crash(node)
    update_all(wire, 3)
    held = [{member: each.clock for member, each in node.state.views["g"].items()} for node in wire.running]
    assert all(set(each) == {f"m{place}" for place in range(3, 20)} for each in held)
    assert all(
        max(clocks) - min(clocks) <= 3 for clocks in zip(*(each.values() for each in held), strict=True)
    )


def test_of_several_updates_the_last_is_written_and_the_application_sees_it_at_once() -> None:
    wire = a_group(3)
    node = wire.nodes[0]
    make_busy(node, wire.now)
    before = node.state.views["g"]["m0"]
    numbers = []
    for value in (1, 2, 3):
        numbers.append(wire.submit(node, Update("g", "m0", encode_capabilities(value))))
        assert wire.outcomes[node][-1] == Applied(numbers[-1])
        assert shown(node, "m0") == value
    assert node.state.views["g"]["m0"] == before
    wire.run(1)
    assert {Done(number, True) for number in numbers} <= set(wire.outcomes[node])
    assert [shown(each, "m0") for each in wire.nodes] == [3, 3, 3]
    assert node.state.views["g"]["m0"].clock == before.clock + 1


def test_settle_waits_for_updates_that_were_not_written_yet() -> None:
    wire = a_group(3)
    node = wire.nodes[0]
    make_busy(node, wire.now)
    wire.submit(node, Update("g", "m0", encode_capabilities("new")))
    seconds_until_done(wire, node, Settle())
    assert [shown(each, "m0") for each in wire.nodes] == ["new"] * 3


def test_a_member_that_leaves_meanwhile_is_not_brought_back() -> None:
    wire = a_group(3)
    node = wire.nodes[0]
    make_busy(node, wire.now)
    update = wire.submit(node, Update("g", "m0", b"\x01"))
    seconds_until_done(wire, node, Leave("g", "m0"))
    wire.run(1)
    assert Done(update, True) in wire.outcomes[node]
    assert all("m0" not in each.state.views["g"] for each in wire.nodes)


def test_a_member_whose_id_another_node_had_for_a_moment_gets_its_update() -> None:
    wire = a_group(3)
    node, other = wire.nodes[:2]
    make_busy(node, wire.now)
    update = wire.submit(node, Update("g", "m0", encode_capabilities("new")))
    held = node.state.views["g"]["m0"]
    node._merge(PresenceRegister("g", "m0", held.clock + 9, other.node_id, held.epoch, NOTHING), wire.now)
    wire.run(1)
    assert Done(update, True) in wire.outcomes[node]
    assert [shown(each, "m0") for each in wire.nodes] == ["new"] * 3


def test_an_update_that_cannot_be_written_any_more_is_refused() -> None:
    wire = a_group(3)
    node = wire.nodes[0]
    make_busy(node, wire.now)
    update = wire.submit(node, Update("g", "m0", b"\x01"))
    held = node.state.views["g"]["m0"]
    node._merge(replace(held, clock=MAX_COUNTER), wire.now)
    wire.run(1)
    (refused,) = (each for each in wire.outcomes[node] if isinstance(each, Refused))
    assert (refused.number, type(refused.error)) == (update, LimitExceeded)


def test_an_update_is_refused_if_the_member_id_is_lost_to_another_node_meanwhile() -> None:
    wire = a_group(3)
    node, other = wire.nodes[:2]
    make_busy(node, wire.now)
    update = wire.submit(node, Update("g", "m0", b"\x01"))
    node.state.memberships.replaced("g", "m0")  # as when the other node has answered that it holds the member
    held = node.state.views["g"]["m0"]
    node._merge(PresenceRegister("g", "m0", held.clock + 9, other.node_id, held.epoch, NOTHING), wire.now)
    wire.run(1)
    (refused,) = (each for each in wire.outcomes[node] if isinstance(each, Refused))
    assert (refused.number, type(refused.error)) == (update, MemberNotJoined)


def test_a_group_that_does_not_settle_holds_up_its_own_updates_only_and_not_for_long() -> None:
    schedule = BatchSchedule(ProbeOrder(an_id(1), 1.0), a_live_set(1, 2), Config.lan())
    delayed = DelayedUpdates(schedule, lambda group: group == "quiet")
    delayed.add("open", "a", 1, 0.0)
    delayed.add("quiet", "a", 2, 0.0)
    assert delayed.take(delayed.deadline) == {("quiet", "a"): [2]}
    now = delayed.deadline
    while not (taken := delayed.take(now)):
        now = delayed.deadline
    assert taken == {("open", "a"): [1]}
    assert now <= (PATIENCE + 1) * schedule.interval
    assert delayed.deadline == float("inf")


def test_settle_does_not_wait_for_updates_that_come_after_it() -> None:
    wire = a_group(3)
    node = wire.nodes[0]
    make_busy(node, wire.now)
    wire.submit(node, Update("g", "m0", b"\x01"))
    number = wire.submit(node, Settle("g"))
    for value in range(100):
        wire.submit(node, Update("g", "m0", encode_capabilities(value)))
        wire.run(0.01)
    assert Done(number, True) in wire.outcomes[node]


@pytest.mark.usefixtures("untraced_test")
def test_updates_of_one_node_reach_all_others_without_repair() -> None:
    wire = a_group(40)
    node = wire.nodes[7]
    for member in ("a", "b"):
        seconds_until_done(wire, node, Join("g", member, NOTHING))
    for number in range(60):  # so many that all nodes know of batches
        wire.submit(node, Update("g", "ab"[number % 2], encode_capabilities(-number)))
        wire.run(0.02)
    before = sum(each._reconciler.started for each in wire.nodes)
    for number in range(20):
        for member in ("a", "b"):
            wire.submit(node, Update("g", member, encode_capabilities(number)))
        wire.run(0.2)
    wire.run(0.2)
    assert all(shown(each, "a") == 19 for each in wire.nodes)
    # A ping that overtakes an update may start one. If updates came only by repair, there would be 780.
    assert sum(each._reconciler.started for each in wire.nodes) - before < 200


@pytest.mark.usefixtures("untraced_test")
def test_members_that_have_left_do_not_come_back_with_a_later_batch() -> None:
    wire = a_group(20)
    update_all(wire, 1)
    gone = {f"m{place}" for place in range(5)}
    for place in range(5):
        seconds_until_done(wire, wire.nodes[place], Leave("g", f"m{place}"))
    for node in wire.nodes:
        for presence in list(node.state.replica.presences["g"].values()):
            if presence.member in gone:
                node._updater.forget(presence)
        node.events()
        wire.events[node].clear()
    update_all(wire, 1)
    told = [event for node in wire.nodes for event in wire.events[node]]
    assert not any(isinstance(event, MemberJoinedGroup) for event in told)


@pytest.mark.usefixtures("untraced_test")
def test_a_node_that_leaves_amid_a_batch_comes_to_rest() -> None:
    wire = a_group(20)
    update_all(wire, 1)
    while not any(node._spreader.deadline < float("inf") for node in wire.nodes):
        wire.submit(wire.nodes[0], Update("g", "m0", encode_capabilities(wire.now)))
        wire.run(0.001)
    node = next(node for node in wire.nodes if node._spreader.deadline < float("inf"))
    node.leave(wire.now)
    wire.turn(node)
    wire.run(0.1)
    assert node.next_deadline() > wire.now


@pytest.mark.usefixtures("untraced_test")
def test_what_comes_from_above_goes_down_also_with_something_from_below() -> None:
    wire = a_group(40)
    make_busy(wire.nodes[0], wire.now)
    node, live = wire.nodes[0], wire.nodes[0].state.live
    now = node._updater.schedule.next(wire.now)
    place, tree = live.place(node.node_id), tree_of(live, node._updater.schedule.root(now))
    assert place is not None
    while not (above := list(tree.next_above(place))) or not (below := list(tree.next_below(place))):
        now = node._updater.schedule.next(now)
        tree = tree_of(live, node._updater.schedule.root(now))
    views = node.state.views["g"].values()
    for sender in (live.ids[above[0]], live.ids[below[0]]):
        node._spreader.add(next(each for each in views if each.node_id == sender), sender)
    node._spreader.send(now)
    addressed = {address for _, address in node.datagrams(now)}
    assert {node.state.replica.nodes[live.ids[each]].address for each in below} <= addressed


def test_an_update_to_the_capabilities_that_are_there_waits_until_all_nodes_have_them() -> None:
    wire = a_group(3)
    node = wire.nodes[0]
    make_busy(node, wire.now)
    number = wire.submit(node, Update("g", "m0", node.state.views["g"]["m0"].capabilities or NOTHING))
    late = wire.add(seeds=[node])
    assert wire.run_until(lambda: Done(number, True) in wire.outcomes[node], 5)
    assert late.node_id not in node.state.live or late.state.views["g"] == node.state.views["g"]


def test_a_node_that_leaves_refuses_the_updates_that_wait() -> None:
    wire = a_group(3)
    node = wire.nodes[0]
    make_busy(node, wire.now)
    update = wire.submit(node, Update("g", "m0", b"\x01"))
    node.leave(wire.now)
    wire.turn(node)
    (refused,) = (each for each in wire.outcomes[node] if isinstance(each, Refused))
    assert (refused.number, type(refused.error)) == (update, CoordinatorClosed)


@given(st.floats(0, 1e6), st.lists(st.floats(0, 0.3), max_size=200), st.sampled_from([2, 17, 18, 300]))
def test_batches_are_at_common_times_and_no_more_often_than_the_rate_allows(
    start: float, gaps: list[float], members: int
) -> None:
    config, live = Config.lan(), a_live_set(*range(members))
    one, other = (
        BatchSchedule(ProbeOrder(an_id(each), config.probe_period), live, config) for each in (1, 2)
    )
    now, batches = start, []
    for gap in gaps:
        now += gap
        at = one.next(now)
        assert now < at <= now + FURTHEST + 2 * one.interval
        assert at == pytest.approx(other.next(now))
        assert at / one.interval == pytest.approx(round(at / one.interval), abs=1e-4)
        batches.append(at)
        for member in range(members):
            one.updated("g", str(member), at)
            other.updated("g", str(member), at)
        now = at
    least = min(members / UPDATE_RATE, FURTHEST)
    assert all(after - before >= least - 1e-3 for before, after in pairwise(batches))


def test_in_a_small_cluster_an_update_takes_a_fraction_of_the_interval() -> None:
    live = a_live_set(*range(17))
    schedule = BatchSchedule(ProbeOrder(an_id(1), 1.0), live, Config.lan())
    assert schedule.interval < Config.lan().gossip_interval / 2
    live.add(an_id(17))
    assert schedule.interval == Config.lan().gossip_interval
