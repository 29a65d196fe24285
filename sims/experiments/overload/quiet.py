"""Finds out, once a second, whether a cluster is quiet, and how much it sends until then.

A cluster is quiet if all of this holds for `HOLD` seconds on end, and it is so from the first of them:

- All nodes hold all others alive and suspect none, and everything has converged.
- No node is suspected or declared dead, and none has to refute.
- The cluster sends at most `LOUDEST` times as much as an idle one.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from gossipgroups.events import Event, NodeFailed, NodeSuspected
from gossipgroups.protocol.convergence.operations import Outcome
from sims.engine import Process, Simulation, Watcher

LOUDEST = 1.2
HOLD = 5
DATAGRAMS_EACH = 2.0
"""What an idle node sends in one probe period: a ping, and an ack to another's."""


@dataclass(frozen=True, slots=True)
class Second:
    """What happened in one second at all nodes, and their state at its end."""

    until: float
    sent: int
    suspicions: int
    deaths: int
    refutations: int
    awareness: float
    """Mean local health score."""
    worst: int
    """The highest score of any node."""
    blind: int
    """Nodes that do not hold everybody alive."""
    settled: bool
    """Whether no node is suspected and everything has converged."""

    def is_calm(self, idle: float) -> bool:
        """Whether this second could be one of a quiet cluster that sends `idle` datagrams a second."""
        accused = self.suspicions + self.deaths + self.refutations
        return not accused and not self.blind and self.settled and self.sent <= LOUDEST * idle


class Loudness(Watcher):
    """Notes each second of a cluster. All suspicions and deaths are false, as no node crashes here."""

    def __init__(self) -> None:
        self.seconds: list[Second] = []
        self._suspicions = 0
        self._deaths = 0
        self._refutations = 0
        self._sent = 0

    def began(self, simulation: Simulation) -> None:
        self._simulation = simulation
        simulation.after(1.0, self._look)

    def called(self, process: Process, events: Sequence[Event], outcomes: Sequence[Outcome]) -> None:
        for each in events:
            self._suspicions += isinstance(each, NodeSuspected)
            self._deaths += isinstance(each, NodeFailed)

    def _look(self) -> None:
        simulation = self._simulation
        nodes = [process.node for process in simulation.processes.values()]
        scores = [node._prober.awareness.score for node in nodes]
        refutations = sum(node.stats.refutations for node in nodes)
        self.seconds.append(
            Second(
                until=simulation.now,
                sent=simulation.sent - self._sent,
                suspicions=self._suspicions,
                deaths=self._deaths,
                refutations=refutations - self._refutations,
                awareness=sum(scores) / len(scores),
                worst=max(scores),
                blind=sum(len(node.state.live) != len(nodes) for node in nodes),
                settled=not any(node._detector.suspicions or node._convergence.open for node in nodes),
            )
        )
        self._suspicions = self._deaths = 0
        self._refutations, self._sent = refutations, simulation.sent
        simulation.after(1.0, self._look)


def quiet_since(seconds: Sequence[Second], idle: float) -> int | None:
    """The first of the calm seconds at the end, as an index. `None` if these are fewer than `HOLD`."""
    start = len(seconds)
    while start and seconds[start - 1].is_calm(idle):
        start -= 1
    return start if len(seconds) - start >= HOLD else None


def first_quiet(seconds: Sequence[Second], idle: float) -> int | None:
    """The first of `HOLD` calm seconds on end, as an index."""
    run = 0
    for place, each in enumerate(seconds):
        run = run + 1 if each.is_calm(idle) else 0
        if run == HOLD:
            return place + 1 - HOLD
    return None
