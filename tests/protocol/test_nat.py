"""Translated addresses: nodes whose datagrams come from another address than they are reached at.

So it is with containers whose published port is not the bound one, with hosts that masquerade, and with a
second network between two hosts.
"""

from __future__ import annotations

from collections.abc import Sequence

import pytest

from gossipgroups.config import Config
from gossipgroups.events import Event, NodeFailed, NodeSuspected
from gossipgroups.protocol.convergence.operations import Outcome
from gossipgroups.protocol.ids import Address
from gossipgroups.protocol.node import Node
from sims.engine import Process, Simulation, Watcher
from sims.measures.cluster import make_whole, start_nodes
from tests.support.nodes import Wire


class Published(Wire):
    """Nodes behind published ports. Only what answers a datagram seems to come from the published port."""

    def source_of(self, node: Node, target: Address) -> Address:
        is_answer = target == self.translated.get(self._at.get(target, node))
        return node.state.own.address if is_answer else super().source_of(node, target)


def translate(wire: Wire, node: Node, port: int = 17946) -> None:
    address = wire.translated[node] = Address(node.state.own.address.host, port)
    wire._at[address] = node


def failures(wire: Wire) -> int:
    return sum(isinstance(event, NodeFailed) for events in wire.events.values() for event in events)


@pytest.mark.parametrize("count", [2, 3, 8])
@pytest.mark.parametrize("kind", [Wire, Published])
def test_nodes_that_all_speak_from_elsewhere_find_and_keep_each_other(kind: type[Wire], count: int) -> None:
    wire = kind()
    for _ in range(count):
        node = wire.add()
        translate(wire, node)
        node.seek(tuple(each.state.own.address for each in wire.nodes[:1] if each is not node), wire.now)
        wire.turn(node)
    assert wire.run_until(wire.agree, 2)
    wire.run(60)
    assert failures(wire) == 0
    assert wire.agree()


@pytest.mark.parametrize("count", [2, 3, 8])
def test_a_second_network_between_running_nodes_fails_nobody(count: int) -> None:
    wire = Wire(count)
    assert wire.run_until(wire.agree, 10)
    wire.run(5)
    for node in wire.nodes:
        translate(wire, node)
    wire.run(60)
    assert failures(wire) == 0
    assert wire.agree()


class Told(Watcher):
    """Keeps the events of all nodes."""

    def __init__(self) -> None:
        self.events: list[Event] = []

    def called(self, process: Process, events: Sequence[Event], outcomes: Sequence[Outcome]) -> None:
        self.events += events


@pytest.mark.parametrize("behind", [5, 15])
def test_nodes_behind_routers_are_not_suspected_when_they_first_meet_others(behind: int) -> None:
    # Such a router gives each connection another port. So others reject the first ping, and ask for proof.
    told = Told()
    simulation = Simulation(1, Config.lan().but(connections=0), watchers=[told])
    processes = start_nodes(simulation, 20)
    make_whole(simulation)
    for process in processes[:behind]:
        simulation.translate(process.host)
    simulation.advance(60)
    assert not any(isinstance(event, NodeSuspected) for event in told.events)


def test_a_node_that_speaks_from_two_addresses_in_turn_is_not_suspected() -> None:
    wire = Wire(3)
    assert wire.run_until(wire.agree, 10)
    node = wire.nodes[0]
    for turn in range(100):
        if turn % 2:
            translate(wire, node)
        else:
            wire.translated.pop(node, None)
        wire.run(0.7)
        if turn == 3:
            wire.events = {each: [] for each in wire.nodes}
    assert not any(isinstance(event, NodeSuspected) for events in wire.events.values() for event in events)
