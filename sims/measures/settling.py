"""Tracks the spread of one group change, and compares convergence detection with simpler rules.

Each rule eventually declares that all nodes have the change. The declaration is premature if a running peer
that the node considers alive still lacks it. All rules are evaluated on the same run. This is fair to the
simpler ones, because gossip continues until every node has the change.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from math import log2

from gossipgroups.events import Event, MemberJoinedGroup
from gossipgroups.protocol.convergence.operations import Outcome
from gossipgroups.protocol.groups.rules import Join
from gossipgroups.protocol.status import Status
from sims.engine import Process, Simulation, Watcher

SETTLED = "settled"
"""The name of the rule that gossipgroups uses."""


@dataclass(frozen=True, slots=True)
class Rule:
    """A rule that assumes convergence a fixed number of gossip rounds after a node receives a change."""

    name: str
    rounds: int
    per_doubling: bool = False
    """Whether `rounds` is multiplied by log2 of the cluster size."""
    since_heard: bool = False
    """Whether the delay restarts whenever the node receives the change again."""

    def wait(self, nodes: int, interval: float) -> float:
        """Return the delay in seconds for a cluster of the given size."""
        return self.rounds * interval * (log2(nodes) if self.per_doubling else 1)


RULES = (
    *(Rule(f"wait {rounds} log2 n rounds", rounds, per_doubling=True) for rounds in (1, 2, 3)),
    *(Rule(f"quiet for {rounds} rounds", rounds, since_heard=True) for rounds in (1, 3, 5)),
)
NAMES = (SETTLED, *(rule.name for rule in RULES))


@dataclass(slots=True)
class Verdict:
    """One rule's convergence declarations for one change."""

    said: dict[Process, float] = field(default_factory=dict)
    """Seconds from the change to each process's declaration."""
    early: int = 0


@dataclass(eq=False, slots=True)
class Change:
    """The propagation state of one join."""

    member: str
    at: float
    packed: bytes
    unlearnt: dict[Process, None]
    heard: dict[Process, float] = field(default_factory=dict)
    verdicts: dict[str, Verdict] = field(default_factory=lambda: {name: Verdict() for name in NAMES})
    learnt: dict[Process, float] = field(default_factory=dict)
    """Seconds from the change until each process received it."""
    reported: dict[Process, float] = field(default_factory=dict)
    """When each process reported it, converged or not."""
    unconverged: int = 0
    """How many processes reported it before it had converged."""


class Settlings(Watcher):
    """Tracks one join at a time across all processes."""

    def __init__(self, group: str) -> None:
        self._group = group
        self._change: Change | None = None

    def began(self, simulation: Simulation) -> None:
        self._simulation = simulation

    def join(self, process: Process, member: str) -> Change:
        """Submit a join and start tracking it."""
        simulation = self._simulation
        simulation.submit(process, Join(self._group, member, b"\x80"))
        record = process.node.state.replica.records[self._group][member]
        change = Change(member, simulation.now, record.packed, dict.fromkeys(simulation.processes.values()))
        self._change = change
        self.called(process, (), ())
        return change

    def received(self, process: Process, datagram: bytes, source: object) -> None:
        change = self._change
        if change is not None and change.packed in datagram:
            change.heard[process] = self._simulation.now

    def called(self, process: Process, events: Sequence[Event], outcomes: Sequence[Outcome]) -> None:
        change = self._change
        if change is None:
            return
        if process in change.unlearnt and change.member in process.node.state.views[self._group]:
            self._received_change(process, change)
        for event in events:
            if isinstance(event, MemberJoinedGroup) and event.member_id == change.member:
                self._reported(process, change, event.converged)

    def _received_change(self, process: Process, change: Change) -> None:
        simulation = self._simulation
        del change.unlearnt[process]
        change.learnt[process] = simulation.now - change.at
        change.heard[process] = simulation.now
        nodes, interval = len(simulation.processes), process.node.config.gossip_interval
        for rule in RULES:
            simulation.after(rule.wait(nodes, interval), self._waited, process, change, rule)

    def _waited(self, process: Process, change: Change, rule: Rule) -> None:
        simulation = self._simulation
        if rule.since_heard:
            wait = rule.wait(len(simulation.processes), process.node.config.gossip_interval)
            until = change.heard[process] + wait
            if simulation.now < until:
                simulation.at(until, self._waited, process, change, rule)
                return
        self._declare(rule.name, process, change)

    def _reported(self, process: Process, change: Change, converged: bool) -> None:
        change.reported.setdefault(process, self._simulation.now - change.at)
        if converged:
            self._declare(SETTLED, process, change)
        else:
            change.unconverged += 1

    def _declare(self, name: str, process: Process, change: Change) -> None:
        verdict = change.verdicts[name]
        verdict.said.setdefault(process, self._simulation.now - change.at)
        nodes = process.node.state.replica.nodes
        verdict.early += any(
            (register := nodes.get(peer.node.node_id)) is not None and register.status is Status.ALIVE
            for peer in change.unlearnt
        )
