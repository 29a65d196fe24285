"""The live page's cards for nodes: which process represents a name, and when it departed."""

from itertools import permutations

import pytest
import trio

import gossipgroups as gg
from gossipgroups.protocol.registers import NodeRegister
from gossipgroups.protocol.snapshot import Snapshot
from gossipgroups.protocol.state import State
from gossipgroups.protocol.status import Status
from gossipgroups.testing import SimulatedNetwork
from gossipgroups.web.live import _nodes
from tests.support.nodes import an_address, an_id


def page_of(processes):
    """Return the page's nodes for processes, each given as a name, a status and a time of departure."""
    registers, departed_at = {}, {}
    for number, (name, status, departure) in enumerate(processes):
        register = NodeRegister(an_id(number), 0, Status[status.upper()], an_address(number), name)
        registers[register.node_id] = register
        if departure is not None:
            departed_at[register.hash] = departure
    return _nodes(Snapshot(registers=registers), departed_at)


@pytest.mark.parametrize(
    ("lives", "cards"),
    [
        ([("dead", 100), ("left", 200)], [("left", 200, 1)]),
        ([("dead", 100), ("dead", 200), ("dead", 300)], [("dead", 300, 2)]),
        ([("left", 100), ("dead", 200)], [("dead", 200, 0)]),
        ([("dead", 100), ("left", 200), ("alive", None)], [("alive", None, 1)]),
        ([("suspect", None), ("alive", None)], [("suspect", None, 0), ("alive", None, 0)]),
        pytest.param([("dead", 100), ("left", None)], [("left", None, 1)], id="the page's own node"),
    ],
)
def test_name_is_represented_by_its_latest_process(lives, cards):
    for order in permutations(lives):
        page = page_of(("w1", *life) for life in order)
        rows = page["nodes"] + page["gone"]
        assert [(row["status"], row["departed_at"], row["earlier_failures"]) for row in rows] == cards
        assert page["counts"]["dead"] == sum(status == "dead" for status, *_ in cards)


@pytest.mark.parametrize("times", [(1, 1), (1, 5), (5, 1)])
@pytest.mark.parametrize("statuses", [("dead", "left"), ("left", "dead")])
def test_process_that_appeared_last_wins_among_close_departures(statuses, times):
    page = page_of(zip(("w1", "w1"), statuses, times, strict=True))
    assert [row["status"] for row in page["nodes"] + page["gone"]] == [statuses[-1]]


def test_snapshots_keep_the_nodes_in_the_order_of_their_appearance():
    first, second, third = (NodeRegister(an_id(n), 0, Status.ALIVE, an_address(n), "w1") for n in (1, 2, 3))
    state, snapshot = State(an_id(0), forget_after=100), Snapshot()
    for register in first, second, third, third.become(Status.LEFT), first.become(Status.DEAD):
        state.merge(register, 0)
        snapshot = snapshot.next(state, 0)
    assert list(snapshot.registers) == [an_id(1), an_id(2), an_id(3)]
    state.forget(second)
    assert list(snapshot.next(state, 0).registers) == [an_id(1), an_id(3)]


def test_unhealthy_nodes_come_first_and_those_that_left_are_apart():
    page = page_of([("a", "alive", None), ("b", "suspect", None), ("c", "dead", 1), ("d", "left", 2)])
    assert page["counts"] == {"alive": 1, "suspect": 1, "dead": 1}
    assert [[row["name"] for row in page[part]] for part in ("nodes", "gone")] == [["c", "b", "a"], ["d"]]


async def test_time_of_death_survives_a_stall_and_reaches_a_later_node(autojump_clock, monkeypatch):
    monkeypatch.setattr("gossipgroups.runtime.publisher.wall_time", trio.current_time)

    async def node(name, task_status):
        async with gg.open_coordinator(name, bind="0.0.0.0:7946", seeds=["seed:7946"]) as coordinator:
            task_status.started(coordinator._handle)
            await trio.sleep_forever()

    def time_of_death(handle):
        rows = _nodes(handle.snapshot, handle.status.departed_at)["nodes"]
        return next(row["departed_at"] for row in rows if row["name"] == "victim")

    with SimulatedNetwork(seed=1, hosts=["seed", "witness", "victim", "later"]) as network:
        async with trio.open_nursery() as nursery:
            _, witness, _ = [
                await nursery.start(network.run, name, node, name) for name in ("seed", "witness", "victim")
            ]
            await trio.sleep(5)
            killed_at = trio.current_time()
            network.crash("victim")
            await trio.sleep(20)
            recorded = time_of_death(witness)
            assert killed_at <= recorded < killed_at + 5

            later = await nursery.start(network.run, "later", node, "later")
            assert time_of_death(later) == pytest.approx(recorded, abs=2)

            network.pause("witness")
            await trio.sleep(30)
            network.resume("witness")
            await trio.sleep(10)
            assert time_of_death(witness) == recorded
            assert len(witness.status.departed_at) == 1
            nursery.cancel_scope.cancel()
