"""A node's ring of TCP connections in isolation, and a watcher for simulated clusters."""

from collections.abc import Sequence

from gossipgroups.events import Event, NodeFailed, NodeSuspected
from gossipgroups.protocol.groups.replica import Replica
from gossipgroups.protocol.ids import NodeId
from gossipgroups.protocol.registers import NodeRegister
from gossipgroups.protocol.status import Status
from gossipgroups.protocol.swim.connections import Connections
from gossipgroups.protocol.swim.live import LiveSet
from sims.engine import Process, Simulation, Watcher, address_of

COUNT = 3


def node(number: int, port: int, host: int = 0) -> NodeRegister:
    """Return a node register with a listener on the given port and host."""
    node_id = NodeId(number.to_bytes(6, "big") + port.to_bytes(2, "big"))
    return NodeRegister(node_id, 0, Status.ALIVE, address_of(host, 1000 + number), f"node-{number}")


def connections_of(me: NodeRegister, nodes: Sequence[NodeRegister]) -> Connections:
    """Return a node's connections after it discovers and verifies its peers in this order."""
    replica, live = Replica(), LiveSet()
    connections = Connections(me.node_id, replica, live, COUNT)
    for register in [me, *(peer for peer in nodes if peer is not me)]:
        replica.merge(register)
        live.add(register.node_id)
        if register is not me:
            connections.node_changed(None, register)
    connections.tick(0.0)
    for register in nodes:
        connections.answered(register.node_id, register.address, 0.0)
    return connections


class Events(Watcher):
    """Records failure times and counts suspicions."""

    def __init__(self) -> None:
        self.failed: list[float] = []
        self.suspected = 0

    def began(self, simulation: Simulation) -> None:
        self._simulation = simulation

    def called(self, process: Process, events: Sequence[Event], outcomes: Sequence[object]) -> None:
        self.failed += [self._simulation.now for event in events if isinstance(event, NodeFailed)]
        self.suspected += sum(isinstance(event, NodeSuspected) for event in events)
