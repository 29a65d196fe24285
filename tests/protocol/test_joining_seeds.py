"""Joining through seeds that are themselves starting."""

import random

import pytest
import trio

from gossipgroups import open_coordinator
from gossipgroups.protocol.groups.rules import Create
from gossipgroups.protocol.wire.messages import CHECKS, KINDS, Joining
from gossipgroups.testing import SimulatedNetwork
from sims.engine import Simulation, address_of
from tests.support.nodes import Wire, an_address

pytestmark = pytest.mark.parametrize("seed", range(10))

COLD_STARTS = {
    "same list": [range(5)] * 5,
    "each other": [[1], [0]],
    "ring": [[1], [2], [3], [4], [5], [0]],
    "with clients": [[0, 1]] * 5,
}


def start(wire, seed_lists):
    """Start one node for each list of seed numbers, concurrently."""
    nodes = [wire.add() for _ in seed_lists]
    for node, numbers in zip(nodes, seed_lists, strict=True):
        node.seek(tuple(map(an_address, numbers)), wire.now)
        wire.turn(node)
    return nodes


def all_join(wire, nodes, within):
    return wire.run_until(lambda: all(node.joined for node in nodes), within)


@pytest.mark.long
@pytest.mark.usefixtures("untraced_test")
@pytest.mark.parametrize(
    ("seed_lists", "outage", "loss"),
    [
        pytest.param([range(3)] * 2, 0.5, 0, id="mutual seeds"),
        pytest.param([range(7)] * 6, 0.1, 0.1, id="mutual seeds with loss"),
        pytest.param([[0, 2], [1]], 0.5, 0, id="only one knows the running node"),
        pytest.param([[0], [1], [2], [3]], 2.0, 0.05, id="chain"),
    ],
)
def test_no_node_joins_without_the_running_nodes_groups(seed, seed_lists, outage, loss):
    wire, rng = Wire(1, seed=seed), random.Random(seed)
    running = wire.nodes[0]
    wire.submit(running, Create("g"))
    wire.cut = lambda source, target: (source is running and wire.now < outage) or rng.random() < loss
    nodes = start(wire, seed_lists)

    def have_joined():
        assert all("g" in node.state.replica.groups for node in nodes if node.joined)
        return all(node.joined for node in nodes)

    assert wire.run_until(have_joined, 10)


@pytest.mark.long
@pytest.mark.usefixtures("untraced_test")
@pytest.mark.parametrize("topology", COLD_STARTS)
def test_cold_start_takes_a_few_round_trips(seed, topology):
    wire = Wire(seed=seed)
    assert all_join(wire, start(wire, COLD_STARTS[topology]), 0.05)


@pytest.mark.long
@pytest.mark.parametrize(("is_port_closed", "within"), [(True, 0.05), (False, 1.05)])
def test_cold_start_with_a_missing_seed(seed, is_port_closed, within):
    wire = Wire(seed=seed)
    wire.closed_ports_answer = is_port_closed
    assert all_join(wire, start(wire, [range(4)] * 3), within)


@pytest.mark.long
def test_cold_start_survives_crash_of_a_joining_seed(seed):
    wire = Wire(seed=seed)
    crashed, *others = start(wire, [range(3)] * 3)
    wire.run(seed * wire.delay)
    wire.crash(crashed)
    assert all_join(wire, others, 10)


def test_seed_that_started_alone_does_not_delay_joining_nodes(seed):
    wire = Wire(seed=seed)
    (alone,) = start(wire, [[9]])
    alone.finish_startup()
    assert all_join(wire, start(wire, [[0]]), 0.01)


def test_nodes_that_ignore_joining_section_still_join(seed, monkeypatch):
    monkeypatch.delitem(CHECKS, KINDS[Joining])
    wire = Wire(seed=seed)
    assert all_join(wire, start(wire, [range(4)] * 3), 0.05)


async def test_coordinator_that_started_alone_is_joined_promptly(seed, autojump_clock):
    with SimulatedNetwork(seed=seed):
        async with open_coordinator("a", bind="10.0.0.1:7946", seeds=["10.0.0.9:7946"], start_alone=True):
            started = trio.current_time()
            async with open_coordinator("b", bind="10.0.0.2:7946", seeds=["10.0.0.1:7946"]):
                assert trio.current_time() - started < 0.1


@pytest.mark.long
@pytest.mark.parametrize(("name", "groups"), [("running.example", {"g"}), ("missing.example", set())])
async def test_mutual_seeds_wait_for_a_slow_lookup(seed, name, groups, autojump_clock, monkeypatch):
    mutual, look_up = ["10.0.0.2:7946", "10.0.0.3:7946"], SimulatedNetwork.look_up

    async def look_up_slowly(network, host):
        await trio.sleep(2)
        return await look_up(network, host)

    async def run(bind):
        started = trio.current_time()
        async with open_coordinator(bind, bind=bind, seeds=[*mutual, name]) as coordinator:
            assert set(coordinator.get_groups()) == groups
            assert trio.current_time() - started < 3
            await trio.sleep(5)

    monkeypatch.setattr(SimulatedNetwork, "look_up", look_up_slowly)
    with SimulatedNetwork(seed=seed) as network:
        network.name("running.example", "10.0.0.1")
        async with open_coordinator("a", bind="10.0.0.1:7946") as running, trio.open_nursery() as nursery:
            await running.create_group("g")
            for bind in mutual:
                nursery.start_soon(run, bind)


def test_simulated_process_with_a_dead_seed_does_not_delay_joiners_forever(seed):
    simulation = Simulation(seed)
    simulation.start(address_of(0), seeds=[address_of(9)])
    simulation.advance(10)
    joiner = simulation.start(address_of(1), seeds=[address_of(0)])
    simulation.advance(0.1)
    assert joiner.node.joined


@pytest.mark.long
@pytest.mark.parametrize("emptied", [0, 1])
@pytest.mark.parametrize("lists_itself", [False, True])
def test_list_without_other_seeds_does_not_end_a_start(seed, emptied, lists_itself):
    wire = Wire(1, seed=seed)
    running = wire.nodes[0]
    wire.submit(running, Create("g"))
    wire.cut = lambda source, target: source is running and wire.now < 0.15
    chain = start(wire, [[0], [1], [2]])
    wire.run(0.1)
    chain[emptied].seek((an_address(emptied + 1),) if lists_itself else (), wire.now)
    wire.turn(chain[emptied])
    assert not wire.run_until(lambda: any(node.joined for node in chain), 0.05)
    assert all_join(wire, chain, 5)
    assert all("g" in node.state.replica.groups for node in chain)
