"""Crashes: time to the first probe and to the last callback.

Nodes crash sequentially under constant packet loss and are not replaced. Each crashes at a random time after
all nodes have reported the previous crash. A crash not reported within the limit counts as missed. TCP
connections are disabled, so detection relies on probes.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import asdict, dataclass
from typing import TYPE_CHECKING

from gossipgroups.config import PRESETS
from gossipgroups.simulator.tables import Cell, Table, shown
from gossipgroups.testing.medium import Line
from sims.engine import Process, Simulation
from sims.experiments.detection import LATENCIES
from sims.experiments.experiment import Experiment, Row, Scale, main
from sims.measures.accused import Accused
from sims.measures.cluster import join_all, make_whole, start_nodes
from sims.measures.crashes import follow_crash
from sims.measures.first_ping import FirstPing
from sims.measures.leaves import Leaves
from sims.measures.quantile import quantile
from sims.measures.rows import grouped, numbers

if TYPE_CHECKING:
    from matplotlib.figure import Figure

GROUP = "all"
CRASH_KINDS = {"process": "process, port refused", "machine": "machine, silence"}
IDLE_PERIODS = (2.0, 6.0)
"""Probe periods between the last callback of a crash and the next crash."""
LIMIT_PERIODS = 60.0
"""Probe periods after which a crash counts as missed."""
SIZES = {"lan": ((128, 25, 20), (1000, 50, 10)), "local": ((16, 8, 63),)}
"""For each preset, tuples of cluster size, crashes per run and number of runs."""
LOSSES = {"lan": (0.01, 0.05), "local": (0.0, 0.01)}
GOALS = {
    ("lan", "process"): "p50 ≤ 0.8, p99 ≤ 1.6",
    ("lan", "machine"): "p50 ≤ 2.5, p99 ≤ 4",
    ("local", "process"): "p99 ≤ 0.2",
    ("local", "machine"): "p99 ≤ 0.6",
}


@dataclass(frozen=True, slots=True)
class Case:
    """One run."""

    preset: str
    nodes: int
    crash: str
    """The kind of crash: `process` if the host reports the port as closed, or `machine` if it is down."""
    loss: float
    crashes: int
    seed: int


def cases(scale: Scale) -> Sequence[Case]:
    """Return both kinds of crash for each preset, size and loss rate."""
    return [
        Case(preset, nodes, crash, loss, crashes, scale.seed + repeat)
        for preset, sizes in SIZES.items()
        for nodes, crashes, runs in (((32, 4, 1),) if scale.quick else sizes)
        for crash in CRASH_KINDS
        for loss in LOSSES[preset]
        for repeat in range(runs)
    ]


def run(case: Case) -> Sequence[Row]:
    """Return a row for each crash."""
    line = Line(latency=LATENCIES[case.preset])
    leaves, accused, first_ping = Leaves(), Accused(), FirstPing()
    watchers = (leaves, accused, first_ping)
    simulation = Simulation(
        case.seed, PRESETS[case.preset]().but(connections=0), line=line, watchers=watchers
    )
    processes = start_nodes(simulation, case.nodes)
    join_all(simulation, processes, GROUP)
    make_whole(simulation)
    simulation.medium.line = line.but(loss=case.loss)
    return list(_crashes(case, simulation, processes, leaves, accused, first_ping))


def _crashes(
    case: Case,
    simulation: Simulation,
    processes: list[Process],
    leaves: Leaves,
    accused: Accused,
    first_ping: FirstPing,
) -> Iterator[Row]:
    period = simulation.config.probe_period
    for crash in range(case.crashes):
        accused.restart()
        simulation.advance(period * simulation.random.uniform(*IDLE_PERIODS))
        # Spare the first node, which is the seed.
        victim = processes.pop(simulation.random.randrange(1, len(processes)))
        at = simulation.now
        first_ping.watch(victim.address)
        found = follow_crash(
            simulation,
            victim,
            processes,
            leaves,
            silent=case.crash == "machine",
            within=LIMIT_PERIODS * period,
        )
        yield {
            **asdict(case),
            "crash_number": crash,
            "first_ping_periods": None if first_ping.at is None else (first_ping.at - at) / period,
            **found._asdict(),
            "false": len(accused.dead),
        }


def tables(rows: Sequence[Row]) -> Sequence[Table]:
    """Tabulate the times to the first probe and to the last callback."""
    groups = list(grouped(rows, "preset", "nodes", "crash", "loss").items())
    return [
        Table(
            "First ping after a crash, in probe periods",
            ("preset", "nodes", "crash", "loss", "crashes", "mean", "p99", "max"),
            tuple(
                (
                    *_condition(*condition),
                    len(waits),
                    sum(waits) / len(waits),
                    *(quantile(waits, fraction) for fraction in (0.99, 1)),
                )
                for condition, subset in groups
                for waits in [numbers(subset, "first_ping_periods")]
            ),
            "The goal is a mean of at most 0.55 and a maximum of 1.2. Independent random probing would give "
            "a mean of 1 and a p99 of 4.6.",
        ),
        Table(
            "Seconds from a crash to the last callback",
            (
                *("preset", "nodes", "crash", "loss", "crashes"),
                *("first: p50", "last: min", "p50", "p99", "max"),
                *("goal", "missed", "unconverged", "false deaths"),
            ),
            tuple(
                (
                    *_condition(*condition),
                    len(subset),
                    quantile(numbers(subset, "first_s"), 0.5),
                    *(quantile(numbers(subset, "last_s"), fraction) for fraction in (0, 0.5, 0.99, 1)),
                    GOALS[str(condition[0]), str(condition[2])],
                    *(int(sum(numbers(subset, what))) for what in ("missed", "unconverged", "false")),
                )
                for condition, subset in groups
            ),
            "The missed and unconverged columns count callbacks. A false death is a running node that a "
            "peer declared dead.",
        ),
    ]


def _condition(preset: Cell, nodes: Cell, crash: Cell, loss: Cell) -> tuple[Cell, ...]:
    return preset, nodes, CRASH_KINDS[str(crash)], f"{float(str(loss)):.0%}"


def plot(rows: Sequence[Row], figure: Figure) -> str:
    """Plot the distribution of the times until the last callback."""
    axes = figure.subplots(1, len(CRASH_KINDS))
    for (crash, kind), ax in zip(CRASH_KINDS.items(), axes, strict=True):
        series = [row for row in rows if row["crash"] == crash]
        for (preset, nodes, loss), subset in grouped(series, "preset", "nodes", "loss").items():
            seconds = sorted(numbers(subset, "last_s"))
            fractions = [(index + 1) / len(subset) for index in range(len(seconds))]
            ax.step(
                seconds[:1] + seconds,
                [0] * bool(seconds) + fractions,
                where="post",
                label=f"{preset}, {nodes} nodes, {float(str(loss)):.0%} loss",
            )
        ax.set(
            title=kind,
            xlabel="seconds to the last callback",
            ylabel="fraction of crashes",
            xlim=(0, None),
            ylim=(0, 1.02),
        )
    results = (
        f"{shown(quantile(numbers(subset, 'last_s'), 0.5))} s for a {crash} with {preset}"
        for (preset, crash), subset in grouped(rows, "preset", "crash").items()
    )
    return f"The last node reports a crash after a median of {', '.join(results)}"


EXPERIMENT = Experiment(
    name="crashes",
    title="Crashes: time to the first probe and to the last callback",
    source="targets derived from one probe per second plus the time to refute",
    cases=cases,
    run=run,
    tables=tables,
    plot=plot,
    about="Processes or whole machines crash one at a time under packet loss. The experiment measures the "
    "time to the first ping of the crashed node and to the last MemberLeftGroup event.",
)

if __name__ == "__main__":
    main("crashes")
