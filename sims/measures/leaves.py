"""Records when each process reports a member's leave.

Only the first `MemberLeftGroup` about a member counts at each process, since the start or the last `restart`.
"""

from collections.abc import Iterable, Sequence

from gossipgroups.events import Event, MemberLeftGroup
from gossipgroups.protocol.convergence.operations import Outcome
from sims.engine import Process, Simulation, Watcher


class Leaves(Watcher):
    """The leaves reported by all processes."""

    def __init__(self) -> None:
        self.reported_at: dict[tuple[Process, str], float] = {}
        """When each process reported that a member has left."""
        self.unconverged: set[tuple[Process, str]] = set()
        """Leaves that were reported before convergence."""

    def began(self, simulation: Simulation) -> None:
        self._simulation = simulation

    def called(self, process: Process, events: Sequence[Event], outcomes: Sequence[Outcome]) -> None:
        for event in events:
            if isinstance(event, MemberLeftGroup) and (process, event.member_id) not in self.reported_at:
                self.reported_at[process, event.member_id] = self._simulation.now
                if not event.converged:
                    self.unconverged.add((process, event.member_id))

    def restart(self) -> None:
        """Reset the counts."""
        self.reported_at.clear()
        self.unconverged.clear()

    def times(self, observers: Iterable[Process], member: str) -> list[float]:
        """Return the sorted times at which these observers reported the member's leave."""
        return sorted(
            self.reported_at[observer, member]
            for observer in observers
            if (observer, member) in self.reported_at
        )

    def missed(self, observers: Iterable[Process], member: str) -> int:
        """Count the observers that have not reported the member's leave."""
        return sum((observer, member) not in self.reported_at for observer in observers)
