"""Partition recovery: time to convergence after healing, and the events reported.

A run is determined by its seed. No node crashes, so a failure reported after healing is a false leave, unless
the observer had already declared that node dead.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import pairwise
from random import Random
from typing import TYPE_CHECKING

from gossipgroups.config import Config
from gossipgroups.events import Event, MemberLeftGroup, NodeFailed
from gossipgroups.formatting.tables import shown
from gossipgroups.formatting.text import counted
from gossipgroups.protocol.convergence.operations import Applied, Outcome
from gossipgroups.protocol.groups.rules import Command, Create, Delete, Join, Leave
from sims.engine import Process, Simulation, Watcher
from sims.experiments.experiment import Experiment, Row, Scale, main
from sims.measures.cluster import NOTHING, is_whole, join_all, make_whole, start_nodes
from sims.measures.quantile import quantile
from sims.measures.rows import number, numbers
from sims.tables import Table

if TYPE_CHECKING:
    from matplotlib.figure import Figure

SEEDS, QUICK_SEEDS = 1000, 20
SMALLEST, LARGEST = 8, 32
"""Range of cluster sizes."""
SHORTEST, LONGEST = 5.0, 120.0
"""Range of partition durations, in seconds."""
CHANGE_EVERY = 2.0
"""Mean seconds between two changes on one side."""
GROUPS = ("red", "green", "blue")
LIMIT = 120.0
"""Seconds allowed for convergence after healing."""
STEP = 0.01
BANDS = ((5, 10), (10, 30), (30, 60), (60, 121))
"""Partition duration buckets for the table. Below about 6 s, no node is declared dead."""


@dataclass(frozen=True, slots=True)
class Case:
    """One partition, whose details are derived from the seed."""

    seed: int
    smallest: int = SMALLEST
    largest: int = LARGEST
    longest: float = LONGEST


class FailureReports(Watcher):
    """Counts failures reported after healing, distinguishing false from late reports."""

    def __init__(self) -> None:
        self.failed = 0
        """Deaths declared after healing, counted per observer."""
        self.false = 0
        self.late = 0
        self.applied = 0
        self._considered_dead: set[tuple[Process, str]] | None = None

    def healed(self, processes: Sequence[Process]) -> None:
        """Record which nodes are considered dead, and start counting."""
        hosts = [process.host for process in processes]
        self._considered_dead = {
            (process, host)
            for process in processes
            for host in sorted(set(hosts) - _considered_live(process))
        }

    def called(self, process: Process, events: Sequence[Event], outcomes: Sequence[Outcome]) -> None:
        self.applied += sum(isinstance(outcome, Applied) for outcome in outcomes)
        if self._considered_dead is None:
            return
        for event in events:
            if isinstance(event, NodeFailed):
                self.failed += 1
            elif isinstance(event, MemberLeftGroup) and event.reason == "failed":
                if (process, event.member_id) in self._considered_dead:
                    self.late += 1
                else:
                    self.false += 1


def cases(scale: Scale) -> Sequence[Case]:
    """Return one case per seed."""
    count = QUICK_SEEDS if scale.quick else SEEDS
    return [Case(seed) for seed in range(scale.seed, scale.seed + count)]


def run(case: Case) -> Sequence[Row]:
    """Partition a cluster, change groups on each side, then heal it."""
    reports = FailureReports()
    simulation = Simulation(case.seed, Config.lan(), watchers=[reports])
    rng = simulation.random
    processes = start_nodes(simulation, rng.randint(case.smallest, case.largest))
    join_all(simulation, processes[: len(processes) // 2], GROUPS[0])
    make_whole(simulation)
    sides = _split(processes, rng)
    duration = rng.uniform(SHORTEST, case.longest)
    simulation.medium.partition(*([process.host for process in side] for side in sides))
    simulation.did("partition")
    reports.applied = 0
    for side in sides:
        _plan(simulation, side, duration, rng)
    simulation.advance(duration)
    parted = sum(len(process.node.state.live) < len(processes) for process in processes)
    changes = reports.applied
    reports.healed(processes)
    simulation.medium.mend()
    simulation.did("heal")
    healed = simulation.now
    equal = _within(simulation, lambda: _is_equal(processes))
    converged_at = _within(simulation, lambda: is_whole(processes))
    return [
        {
            "seed": case.seed,
            "nodes": len(processes),
            "sides": len(sides),
            "smallest_side": min(map(len, sides)),
            "apart_s": duration,
            "changes": changes,
            "parted": parted,
            "equal_s": None if equal is None else equal - healed,
            "settled_s": None if converged_at is None else converged_at - healed,
            "false_deaths": reports.failed,
            "false_leaves": reports.false,
            "late_leaves": reports.late,
        }
    ]


def _split(processes: Sequence[Process], rng: Random) -> list[list[Process]]:
    count = rng.randint(2, 3)
    shuffled = rng.sample(processes, len(processes))
    bounds = [0, *sorted(rng.sample(range(1, len(processes)), count - 1)), len(processes)]
    return [shuffled[first:last] for first, last in pairwise(bounds)]


def _plan(simulation: Simulation, side: Sequence[Process], duration: float, rng: Random) -> None:
    """Schedule at least one change on one side, at random times."""
    at = rng.random() * min(duration, CHANGE_EVERY)
    while at < duration:
        simulation.after(at, _change, simulation, rng.choice(side), rng)
        at += rng.expovariate(1 / CHANGE_EVERY)


def _change(simulation: Simulation, process: Process, rng: Random) -> None:
    simulation.submit(process, _draw(process, rng))


def _draw(process: Process, rng: Random) -> Command:
    """Return a random command that is valid in the process's current view."""
    group = rng.choice(GROUPS)
    state = process.node.state
    view = state.views[group]
    if process.host in view:
        return Leave(group, process.host)
    if group not in _existing(process):
        return rng.choice((Create(group), Join(group, process.host, NOTHING, create=True)))
    if not view and rng.random() < 0.5:
        return Delete(group)
    if view and rng.random() < 0.25:
        return Leave(group, rng.choice(sorted(view)))
    return Join(group, process.host, NOTHING)


def _existing(process: Process) -> set[str]:
    return {group for group, register in process.node.state.replica.groups.items() if register.epoch % 2}


def _considered_live(process: Process) -> set[str]:
    state = process.node.state
    return {state.replica.nodes[node_id].address.host for node_id in state.live.ids}


def _is_equal(processes: Sequence[Process]) -> bool:
    digest = processes[0].node.state.replica.digest
    return all(process.node.state.replica.digest == digest for process in processes)


def _within(simulation: Simulation, condition: Callable[[], bool]) -> float | None:
    """Return the time at which a condition becomes true, or `None` on timeout."""
    return simulation.now if simulation.advance_until(condition, LIMIT, every=STEP) else None


def tables(rows: Sequence[Row]) -> Sequence[Table]:
    """Tabulate recovery by partition duration and overall."""
    lines = []
    for first, last in (*BANDS, (SHORTEST, LONGEST + 1)):
        subset = [row for row in rows if first <= number(row, "apart_s") < last]
        healed = [row for row in subset if row["settled_s"] is not None]
        equal, settled = numbers(subset, "equal_s"), numbers(subset, "settled_s")
        lines.append(
            (
                f"{first:.0f} to {min(last, LONGEST):.0f} s"
                if last <= LONGEST or first > SHORTEST
                else "all",
                f"{len(healed)} of {len(subset)}",
                *(quantile(equal, fraction) for fraction in (0.5, 0.99, 1)),
                *(quantile(settled, fraction) for fraction in (0.5, 0.99, 1)),
                *(
                    int(sum(numbers(subset, name)))
                    for name in ("false_deaths", "false_leaves", "late_leaves", "changes")
                ),
            )
        )
    parted = sum(number(row, "parted") > 0 for row in rows)
    return [
        Table(
            "Partition recovery: seconds after healing",
            (
                "apart",
                "healed",
                "replicas equal: p50",
                "p99",
                "max",
                "all converged: p50",
                "p99",
                "max",
                "deaths after healing",
                "false leaves",
                "late leaves",
                "changes while partitioned",
            ),
            tuple(lines),
            f"In {parted} of {len(rows)} partitions, a node was considered dead at the time of healing. "
            "Later deaths count once per observer. A leave reported after healing is late if the observer "
            "had already declared the node dead, and false otherwise.",
        )
    ]


def plot(rows: Sequence[Row], figure: Figure) -> str:
    """Plot convergence time against partition duration."""
    left, right = figure.subplots(1, 2)
    for sides, colour in ((2, "tab:blue"), (3, "tab:orange")):
        subset = [row for row in rows if row["sides"] == sides and row["settled_s"] is not None]
        duration = [number(row, "apart_s") for row in subset]
        settled = [number(row, "settled_s") for row in subset]
        left.scatter(duration, settled, s=10, color=colour, label=f"{sides} sides")
        right.plot(
            sorted(settled), [(index + 1) / len(settled) for index in range(len(settled))], color=colour
        )
    left.set(xlabel="partition duration, s", ylabel="seconds from healing to convergence", ylim=(0, None))
    right.set(xlabel="seconds from healing to convergence", ylabel="fraction of partitions", xlim=(0, None))
    healed = numbers(rows, "settled_s")
    return (
        f"{len(healed):,} of {len(rows):,} partitions heal, the slowest of them in "
        f"{shown(max(healed, default=None))} s, with "
        f"{counted(int(sum(numbers(rows, 'false_leaves'))), 'false leave')}"
    )


EXPERIMENT = Experiment(
    name="partition",
    title="Recovery from partitions with changes on every side",
    source="goal: every partition heals without a false leave",
    cases=cases,
    run=run,
    tables=tables,
    plot=plot,
    about="Each run splits 8 to 32 nodes at random into 2 or 3 sides for 5 to 120 s, while members join and "
    "leave and groups are created and deleted on every side. The experiment measures the time from healing "
    "until all replicas are equal, and until every view has converged and been reported on every node.",
)

if __name__ == "__main__":
    main("partition")
