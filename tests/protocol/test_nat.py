"""NAT: nodes whose source address differs from their advertised address.

This happens with published container ports, masquerading hosts, and a second network between two hosts.
"""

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
    """Nodes behind port forwarding, where only replies have the forwarded port as their source."""

    def source_of(self, node: Node, target: Address) -> Address:
        is_reply = target == self.translated.get(self._at.get(target, node))
        return node.state.own.address if is_reply else super().source_of(node, target)


def translate(wire: Wire, node: Node, port: int = 17946) -> None:
    address = wire.translated[node] = Address(node.state.own.address.host, port)
    wire._at[address] = node


def failures(wire: Wire) -> int:
    return sum(isinstance(event, NodeFailed) for events in wire.events.values() for event in events)


@pytest.mark.long
@pytest.mark.parametrize("count", [2, 3, 8])
@pytest.mark.parametrize("kind", [Wire, Published])
def test_cluster_behind_nat_forms_and_stays_stable(kind: type[Wire], count: int) -> None:
    wire = kind()
    for _ in range(count):
        node = wire.add()
        translate(wire, node)
        node.seek(tuple(peer.state.own.address for peer in wire.nodes[:1] if peer is not node), wire.now)
        wire.turn(node)
    assert wire.run_until(wire.agree, 2)
    wire.run(60)
    assert failures(wire) == 0
    assert wire.agree()


@pytest.mark.parametrize("count", [2, 3, 8])
def test_adding_second_network_causes_no_failures(count: int) -> None:
    wire = Wire(count)
    assert wire.run_until(wire.agree, 10)
    wire.run(5)
    for node in wire.nodes:
        translate(wire, node)
    wire.run(60)
    assert failures(wire) == 0
    assert wire.agree()


class EventRecorder(Watcher):
    """Records the events of all nodes."""

    def __init__(self) -> None:
        self.events: list[Event] = []

    def called(self, process: Process, events: Sequence[Event], outcomes: Sequence[Outcome]) -> None:
        self.events += events


@pytest.mark.long
@pytest.mark.parametrize("behind", [5, 15])
def test_first_contact_through_nat_causes_no_suspicion(behind: int) -> None:
    # Symmetric NAT uses a new port per peer, so the first ping is rejected pending address validation.
    recorder = EventRecorder()
    simulation = Simulation(1, Config.lan().but(connections=0), watchers=[recorder])
    processes = start_nodes(simulation, 20)
    make_whole(simulation)
    for process in processes[:behind]:
        simulation.translate(process.host)
    simulation.advance(60)
    assert not any(isinstance(event, NodeSuspected) for event in recorder.events)


def test_alternating_source_addresses_cause_no_suspicion() -> None:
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
            wire.events = {peer: [] for peer in wire.nodes}
    assert not any(isinstance(event, NodeSuspected) for events in wire.events.values() for event in events)
