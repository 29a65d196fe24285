"""A node keeps its identity when its address changes, and other nodes cannot change that address."""

import pytest

from gossipgroups.events import NodeFailed
from gossipgroups.protocol.ids import Address, NodeId, Peer
from gossipgroups.protocol.keys import Key, KeyRing
from gossipgroups.protocol.node import Node
from gossipgroups.protocol.registers import NodeRegister
from gossipgroups.protocol.status import Status
from gossipgroups.protocol.swim.moves import Moves
from sims.engine import Simulation, address_of, host_of
from tests.support.nodes import Wire, an_id

DETECTION_DELAY = 0.3
"""Seconds that a node takes to notice an address change."""


def a_cluster(count: int) -> Wire:
    wire = Wire(count)
    assert wire.run_until(wire.agree, 30)
    wire.run(2)
    return wire


def move(wire: Wire, *nodes: Node, unnoticed: float = DETECTION_DELAY) -> None:
    """Give nodes new addresses, dropping their traffic until they notice."""
    addresses = [Address(f"10.9.0.{number}", 7946) for number in range(1, len(nodes) + 1)]
    for node, address in zip(nodes, addresses, strict=True):
        del wire._at[node.state.own.address]
        wire._at[address] = node
    wire.cut = lambda source, target: source in nodes or target in nodes
    wire.run(unnoticed)
    wire.cut = lambda source, target: False
    for node, address in zip(nodes, addresses, strict=True):
        node.move(address, wire.now)
        wire.turn(node)


def failures(wire: Wire) -> int:
    return sum(isinstance(event, NodeFailed) for events in wire.events.values() for event in events)


@pytest.mark.long
@pytest.mark.parametrize(("count", "moved"), [(2, 1), (3, 1), (8, 1), (8, 4), (32, 1)])
def test_node_that_moves_stays_alive(count: int, moved: int) -> None:
    wire = a_cluster(count)
    move(wire, *wire.nodes[-moved:])
    assert wire.run_until(wire.agree, 5)
    assert failures(wire) == 0


@pytest.mark.long
@pytest.mark.parametrize("count", [2, 3])
def test_suspect_has_time_to_validate_new_address(count: int) -> None:
    for phase in range(20):
        wire = a_cluster(count)
        wire.run(phase * 0.05)
        move(wire, wire.nodes[-1], unnoticed=1.39)  # just within the silence that a node survives
        assert wire.run_until(wire.agree, 5)
        assert failures(wire) == 0


def test_nodes_reconnect_through_seed_after_all_addresses_change() -> None:
    wire = a_cluster(2)
    move(wire, *wire.nodes)
    wire.run(1)
    for node in wire.nodes:
        node.seek((wire.nodes[0].state.own.address,), wire.now)
        wire.turn(node)
    assert wire.run_until(wire.agree, 10)


@pytest.mark.parametrize("keys", [None, KeyRing([Key(bytes(32))])])
def test_two_nodes_behind_nat_reconnect_after_both_move(keys: KeyRing | None) -> None:
    simulation = Simulation(1, keys=keys)
    first = simulation.start(address_of(0))
    second = simulation.start(address_of(1), seeds=[first.address])
    simulation.advance(5)
    for index, process in enumerate((first, second), 2):
        simulation.translate(host_of(index))
        simulation.move(process, address_of(index))
    simulation.seek(first, [second.address])
    simulation.seek(second, [first.address])
    assert simulation.advance_until(
        lambda: first.node.state.replica.digest == second.node.state.replica.digest, 10
    )
    assert all(
        register.status is Status.ALIVE and register.address.host in (first.host, second.host)
        for process in (first, second)
        for register in process.node.state.replica.nodes.values()
    )


@pytest.mark.long
@pytest.mark.parametrize("count", [3, 8, 32])
def test_forged_address_is_refuted_without_false_failures(count: int) -> None:
    wire = a_cluster(count)
    attacker, victim = wire.nodes[-1], wire.nodes[1]
    for _ in range(10):
        stored = attacker.state.replica.nodes[victim.node_id]
        forged = NodeRegister(
            stored.node_id, stored.incarnation + 1, Status.ALIVE, Address("10.66.0.6", 7946), stored.name
        )
        attacker._merge(forged, wire.now)
        wire.turn(attacker)
        wire.run(1)
    assert wire.run_until(wire.agree, 5)
    assert wire.nodes[0].state.replica.nodes[victim.node_id].address == victim.state.own.address
    assert failures(wire) == 0


def test_probe_result_applies_only_to_probed_address() -> None:
    probed: list[NodeId] = []
    moves = Moves(lambda node_id, purpose, now: probed.append(node_id))
    old, new = (Peer(an_id(1), Address("10.0.0.1", port)) for port in (1, 2))
    assert not moves.has_moved_away(old, 0.0)
    assert not moves.has_moved_away(new, 0.1)  # the register changed during the probe
    moves.answered(an_id(1), is_there=False)
    assert moves.has_moved_away(old, 0.2)
    assert not moves.has_moved_away(new, 0.2)
    moves.answered(an_id(1), is_there=False)
    assert moves.has_moved_away(new, 0.3)


def test_move_changes_nothing_without_a_new_address_or_after_a_leave():
    (node,) = Wire(1).nodes
    before = node.state.own
    node.move(before.address, 0.0)
    assert node.state.own == before
    node.leave(0.0)
    node.move(Address("10.9.0.1", 7946), 0.0)
    assert node.state.own == before.become(Status.LEFT)
