"""Records suspicions, removals and rejoins.

A removal is one node (the observer) declaring another (the subject) dead. `between` filters by both,
for example to select the reports of healthy nodes about faulty ones.
"""

from collections.abc import Collection, Sequence
from typing import NamedTuple

from gossipgroups.events import Event, NodeFailed, NodeJoined, NodeSuspected
from gossipgroups.protocol.convergence.operations import Outcome
from gossipgroups.protocol.ids import Address
from sims.engine import Process, Simulation, Watcher


class Notice(NamedTuple):
    """A timestamped report by one observer about one subject."""

    time: float
    observer: Address
    subject: Address


class Removals(Watcher):
    """Suspicions, removals and returns since the start or the last `restart`."""

    def __init__(self) -> None:
        self.suspicions: list[Notice] = []
        self.removals: list[Notice] = []
        self.returns: list[Notice] = []

    def began(self, simulation: Simulation) -> None:
        self._simulation = simulation

    def called(self, process: Process, events: Sequence[Event], outcomes: Sequence[Outcome]) -> None:
        for event in events:
            match event:
                case NodeFailed(_, _, subject):
                    self.removals.append(Notice(self._simulation.now, process.address, subject))
                case NodeJoined(_, _, subject):
                    self.returns.append(Notice(self._simulation.now, process.address, subject))
                case NodeSuspected(_, _, subject):
                    self.suspicions.append(Notice(self._simulation.now, process.address, subject))

    def restart(self) -> None:
        """Reset the counts."""
        for notices in (self.suspicions, self.removals, self.returns):
            notices.clear()


def between(
    notices: Sequence[Notice], observers: Collection[Address], subjects: Collection[Address]
) -> list[Notice]:
    """Filter notices by observer and subject."""
    return [notice for notice in notices if notice.observer in observers and notice.subject in subjects]
