"""Times operations from their acceptance to their completion."""

from collections.abc import Sequence

from gossipgroups.events import Event
from gossipgroups.protocol.convergence.operations import Outcome
from sims.engine import Process, Simulation, Watcher


class Durations(Watcher):
    """Records the longest time that any operation took."""

    def __init__(self) -> None:
        self.longest = 0.0
        self._applied_at: dict[tuple[Process, int], float] = {}

    def began(self, simulation: Simulation) -> None:
        self._simulation = simulation

    def called(self, process: Process, events: Sequence[Event], outcomes: Sequence[Outcome]) -> None:
        now = self._simulation.now
        for outcome in outcomes:
            self.longest = max(
                self.longest, now - self._applied_at.setdefault((process, outcome.number), now)
            )
