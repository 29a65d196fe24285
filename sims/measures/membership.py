"""Tracks the cluster sizes that nodes observe and the live sets that converge.

A node is included once its startup has finished: it has joined, or it has no seeds to wait for.
A live set has converged when all its nodes are known to share it.
"""

import random
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, field

from gossipgroups.events import Event
from gossipgroups.protocol.convergence.operations import Outcome
from gossipgroups.protocol.ids import Address
from gossipgroups.protocol.wire.messages import ROOT
from sims.engine import Process, Simulation, Watcher

NOBODY: frozenset[Address] = frozenset()


@dataclass(slots=True)
class Sight:
    """The history of observed and converged live sets at one process."""

    size: int = 0
    """Number of live nodes; 0 until the process has joined."""
    changed_at: float = 0.0
    """Time of the last change to the live set."""
    settled_at: float = 0.0
    """Time at which a live set last converged."""
    sizes: set[int] = field(default_factory=set)
    """All observed sizes."""
    logged: set[int] = field(default_factory=set)
    """The sizes seen when sampling once per second."""
    settled: list[int] = field(default_factory=list)
    """The digests of the converged live sets, in order."""
    unconverged: int = 0
    """Number of live sets that were reported at their deadline, before they had converged."""
    version: int = -1
    pending: bool = False


class Membership(Watcher):
    """Tracks all live sets. Each process samples its size once per second, with a random phase."""

    def __init__(self, seed: int) -> None:
        self.sights: dict[Address, Sight] = {}
        self.log: list[list[tuple[Address, int]]] = []
        """The sampled cluster sizes for each second since the start or the last `restart`."""
        self._phases = random.Random(seed)
        self._since = 0.0

    def began(self, simulation: Simulation) -> None:
        self._simulation = simulation

    def started(self, process: Process) -> None:
        self.sights[process.address] = Sight()
        self._simulation.after(self._phases.random(), self._log, process)

    def called(self, process: Process, events: Sequence[Event], outcomes: Sequence[Outcome]) -> None:
        node, sight = process.node, self.sights[process.address]
        live = node.state.live
        is_open = not node._convergence.has_converged(ROOT)
        changed = live.version != sight.version
        if not (changed or is_open or sight.pending) or not (node.joined or node.alone):
            return
        now = self._simulation.now
        if changed:
            sight.version, sight.size, sight.changed_at = live.version, len(live), now
            sight.sizes.add(sight.size)
        pending = ROOT in node._reports.pending
        if not is_open:
            if not sight.settled or sight.settled[-1] != live.digest:
                sight.settled.append(live.digest)
                sight.settled_at = now
        elif sight.pending and not pending:
            sight.unconverged += 1
        sight.pending = pending

    def restart(self) -> None:
        """Reset the counts. The current live sets do not count as changes."""
        self._since = self._simulation.now
        self.log.clear()
        for sight in self.sights.values():
            sight.sizes, sight.logged = {sight.size}, {sight.size}
            sight.settled = sight.settled[-1:]
            sight.unconverged = 0

    def of(self, without: Collection[Address] = NOBODY) -> Iterator[Sight]:
        """Iterate over the histories of all processes except those in `without`."""
        return (sight for address, sight in self.sights.items() if address not in without)

    def sizes(self, without: Collection[Address] = NOBODY) -> int:
        """Count the distinct observed sizes."""
        return len(set[int]().union(*(history.sizes for history in self.of(without))))

    def logged(self, without: Collection[Address] = NOBODY) -> int:
        """Count the distinct sampled sizes."""
        return len(set[int]().union(*(history.logged for history in self.of(without))))

    def settled(self, without: Collection[Address] = NOBODY) -> int:
        """Count the distinct converged live sets."""
        return len(set[int]().union(*(history.settled for history in self.of(without))))

    def _log(self, process: Process) -> None:
        if not process.running:
            return
        sight = self.sights[process.address]
        if sight.size:
            sight.logged.add(sight.size)
            second = int(self._simulation.now - self._since)
            self.log += [[] for _ in range(second + 1 - len(self.log))]
            self.log[second].append((process.address, sight.size))
        self._simulation.after(1.0, self._log, process)
