"""Counts running nodes that were suspected or declared dead.

An accusation counts once per node and incarnation, however many peers accept it. A node can be counted again
after it refutes by incrementing its incarnation.
"""

from collections.abc import Sequence

from gossipgroups.events import Event, NodeFailed, NodeSuspected
from gossipgroups.protocol.convergence.operations import Outcome
from gossipgroups.protocol.ids import NodeId
from sims.engine import Process, Watcher


class Accused(Watcher):
    """False suspicions and false deaths since the start or the last `restart`."""

    def __init__(self) -> None:
        self.suspected: dict[tuple[NodeId, int], Process] = {}
        """Running processes that were suspected, by node and incarnation."""
        self.dead: dict[tuple[NodeId, int], Process] = {}
        """Running processes that were declared dead."""
        self._running: dict[NodeId, Process] = {}

    def started(self, process: Process) -> None:
        self._running[process.node.node_id] = process

    def did(self, what: str, process: Process | None, detail: str = "") -> None:
        if process is not None and not process.running:
            self._running.pop(process.node.node_id, None)

    def called(self, process: Process, events: Sequence[Event], outcomes: Sequence[Outcome]) -> None:
        for event in events:
            match event:
                case NodeSuspected(node_id):
                    self._enter(self.suspected, process, node_id)
                case NodeFailed(node_id):
                    self._enter(self.dead, process, node_id)

    def restart(self) -> None:
        """Reset the counts."""
        self.suspected.clear()
        self.dead.clear()

    def _enter(self, accused: dict[tuple[NodeId, int], Process], observer: Process, node_id: NodeId) -> None:
        subject = self._running.get(node_id)
        if subject is not None:
            incarnation = observer.node.state.replica.nodes[node_id].incarnation
            accused.setdefault((node_id, incarnation), subject)
