"""Samples a cluster once per second to measure its traffic and detect recovery.

A cluster is quiet from the first of `HOLD` consecutive seconds in which:

- all nodes consider each other alive, and all state has converged;
- there are no suspicions, deaths or refutations;
- traffic is at most `MAX_TRAFFIC_RATIO` times the idle rate.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from gossipgroups.events import Event, NodeFailed, NodeSuspected
from gossipgroups.protocol.convergence.operations import Outcome
from sims.engine import Process, Simulation, Watcher

MAX_TRAFFIC_RATIO = 1.2
HOLD = 5
DATAGRAMS_EACH = 2.0
"""Datagrams that an idle node sends per probe period: one ping and one ack."""


@dataclass(frozen=True, slots=True)
class Second:
    """Cluster-wide counts for one second, and the state at its end."""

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
    """Number of nodes with an incomplete live set."""
    settled: bool
    """Whether no node is suspected and everything has converged."""

    def is_quiet(self, idle: float) -> bool:
        """Return whether this sample meets the recovery criteria, given `idle` datagrams per second."""
        accused = self.suspicions + self.deaths + self.refutations
        return not accused and not self.blind and self.settled and self.sent <= MAX_TRAFFIC_RATIO * idle


class Sampler(Watcher):
    """Samples a cluster every second. No node crashes, so all suspicions and deaths are false."""

    def __init__(self) -> None:
        self.seconds: list[Second] = []
        self._suspicions = 0
        self._deaths = 0
        self._refutations = 0
        self._sent = 0

    def began(self, simulation: Simulation) -> None:
        self._simulation = simulation
        simulation.after(1.0, self._sample)

    def called(self, process: Process, events: Sequence[Event], outcomes: Sequence[Outcome]) -> None:
        for event in events:
            self._suspicions += isinstance(event, NodeSuspected)
            self._deaths += isinstance(event, NodeFailed)

    def _sample(self) -> None:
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
        simulation.after(1.0, self._sample)


def quiet_since(seconds: Sequence[Second], idle: float) -> int | None:
    """Return the index at which the final run of quiet seconds starts, or `None` if it is under `HOLD`."""
    start = len(seconds)
    while start and seconds[start - 1].is_quiet(idle):
        start -= 1
    return start if len(seconds) - start >= HOLD else None


def first_quiet(seconds: Sequence[Second], idle: float) -> int | None:
    """Return the index of the first run of `HOLD` quiet seconds."""
    run = 0
    for index, sample in enumerate(seconds):
        run = run + 1 if sample.is_quiet(idle) else 0
        if run == HOLD:
            return index + 1 - HOLD
    return None
