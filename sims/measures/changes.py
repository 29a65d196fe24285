"""Tracks the time until every node has reported each change to a group.

A node has reported a change once it stores it and has no pending events for the group. Latency is measured
from the application's request, so it includes any deliberate delay before submission.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from math import inf

from gossipgroups.events import Event, GroupEvent
from gossipgroups.protocol.convergence.operations import Outcome
from gossipgroups.protocol.groups.rules import Join, Leave
from sims.engine import Process, Simulation, Watcher


@dataclass(eq=False, slots=True)
class Change:
    """One join or leave."""

    member: str
    wanted_at: float
    clock: float
    """The logical clock of the membership record that carries the change, or infinity while it is held."""
    submitted_at: float
    reported_at: float = 0.0
    waiting_for: int = 0
    """The number of processes that have not reported it yet."""


class Changes(Watcher):
    """Tracks all changes to one group across all processes."""

    def __init__(self, group: str) -> None:
        self.changes: list[Change] = []
        self.converged = 0
        """Group events reported as converged."""
        self.unconverged = 0
        """Group events reported before they had converged."""
        self._group = group
        self._unreported: dict[Process, dict[Change, None]] = {}
        self._held: dict[Process, list[Change]] = {}
        """The changes that each process has not applied yet, because it batches them."""

    def began(self, simulation: Simulation) -> None:
        self._simulation = simulation

    def started(self, process: Process) -> None:
        self._unreported[process] = {}

    def submit(self, process: Process, command: Join | Leave, wanted_at: float) -> Change:
        """Submit a join or leave and start tracking it."""
        simulation = self._simulation
        simulation.submit(process, command)
        change = Change(command.member, wanted_at, inf, simulation.now, waiting_for=len(self._unreported))
        self._held.setdefault(process, []).append(change)
        self.changes.append(change)
        for unreported in self._unreported.values():
            unreported[change] = None
        self.called(process, (), ())
        return change

    def called(self, process: Process, events: Sequence[Event], outcomes: Sequence[Outcome]) -> None:
        for event in events:
            if isinstance(event, GroupEvent):
                if event.converged:
                    self.converged += 1
                else:
                    self.unconverged += 1
        if process in self._held and process.node.idle:
            for change in self._held.pop(process):
                change.clock = process.node.state.replica.records[self._group][change.member].clock
        unreported = self._unreported[process]
        if not unreported or self._group in process.node._reports.pending:
            return
        stored = process.node.state.replica.records.get(self._group, {})
        for change in list(unreported):
            record = stored.get(change.member)
            if record is not None and record.clock >= change.clock:
                del unreported[change]
                change.waiting_for -= 1
                change.reported_at = self._simulation.now
