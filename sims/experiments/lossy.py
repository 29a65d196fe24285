"""Suspicions and false deaths during hours of packet loss.

Uniform loss is the only fault, so every death is a false positive.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import asdict, dataclass
from typing import TYPE_CHECKING

from gossipgroups.config import Config
from gossipgroups.formatting.text import counted
from gossipgroups.simulator.tables import Table, shown
from gossipgroups.testing.medium import Line
from sims.engine import Simulation
from sims.experiments.detection import LATENCIES
from sims.experiments.experiment import Experiment, Row, Scale, main
from sims.measures.accused import Accused
from sims.measures.cluster import make_whole, start_nodes
from sims.measures.rows import grouped, number, numbers

if TYPE_CHECKING:
    from matplotlib.figure import Figure

LOSSES = (0.05, 0.10)
HOUR = 3600.0
SIZES = ((32, 200), (128, 10))
"""Cluster size and number of one-hour runs."""
HIGH_LOSS_DIVISOR = 10
"""Factor by which the number of runs is reduced at the higher loss rates."""


@dataclass(frozen=True, slots=True)
class Case:
    """One run."""

    nodes: int
    loss: float
    seconds: float
    seed: int


def cases(scale: Scale) -> Sequence[Case]:
    """Return a one-hour case for each seed."""
    if scale.quick:
        return [Case(16, LOSSES[0], HOUR / 20, scale.seed + seed) for seed in range(4)]
    return [
        Case(nodes, loss, HOUR, scale.seed + seed)
        for nodes, runs in SIZES
        for loss in LOSSES
        for seed in range(runs if loss == LOSSES[0] else max(1, runs // HIGH_LOSS_DIVISOR))
    ]


def run(case: Case) -> Sequence[Row]:
    """Run one case and return its row."""
    line = Line(latency=LATENCIES["lan"])
    accused = Accused()
    simulation = Simulation(case.seed, Config.lan(), line=line, watchers=[accused])
    processes = start_nodes(simulation, case.nodes)
    make_whole(simulation)
    simulation.medium.line = line.but(loss=case.loss)
    sent, sent_bytes = simulation.sent, simulation.sent_bytes
    simulation.advance(case.seconds)
    return [
        {
            **asdict(case),
            "refutations": sum(process.node.stats.refutations for process in processes),
            "false": len(accused.dead),
            "datagrams": simulation.sent - sent,
            "bytes": simulation.sent_bytes - sent_bytes,
        }
    ]


def tables(rows: Sequence[Row]) -> Sequence[Table]:
    """Tabulate false deaths and traffic by cluster size and loss rate."""
    lines = []
    for (nodes, loss), subset in grouped(rows, "nodes", "loss").items():
        seconds = sum(numbers(subset, "seconds"))
        node_seconds = seconds * float(str(nodes))
        lines.append(
            (
                nodes,
                f"{float(str(loss)):.0%}",
                len(subset),
                seconds / HOUR,
                int(sum(numbers(subset, "false"))),
                HOUR * sum(numbers(subset, "refutations")) / node_seconds,
                sum(numbers(subset, "datagrams")) / node_seconds,
                sum(numbers(subset, "bytes")) / node_seconds,
            )
        )
    columns = (
        *("nodes", "loss", "runs", "total hours", "false deaths", "refuted suspicions per node-hour"),
        *("datagrams/s per node", "bytes"),
    )
    return [
        Table(
            "Packet loss only: false deaths and the cost of suspicions",
            columns,
            tuple(lines),
            "A death counts once per node and incarnation. Bytes exclude IP and UDP headers.",
        )
    ]


def plot(rows: Sequence[Row], figure: Figure) -> str:
    """Plot each run's suspicions, and how many of them ended in a false death."""
    ax = figure.subplots()
    groups = grouped(rows, "nodes", "loss")
    for column, label, style in (
        ("refutations", "refuted suspicions", "C0o"),
        ("false", "false deaths", "C3x"),
    ):
        points = [
            (index, HOUR * number(row, column) / number(row, "seconds") / number(row, "nodes"))
            for index, subset in enumerate(groups.values())
            for row in subset
        ]
        ax.plot(*zip(*points, strict=True), style, alpha=0.6, label=f"{label} in one run")
    ax.set_xticks(
        range(len(groups)), [f"{nodes} nodes, {float(str(loss)):.0%} loss" for nodes, loss in groups]
    )
    ax.set(ylabel="per node-hour", xlim=(-0.5, len(groups) - 0.5))
    deaths, refuted = (int(sum(numbers(rows, column))) for column in ("false", "refutations"))
    return (
        f"{shown(sum(numbers(rows, 'seconds')) / HOUR)} h of packet loss cause "
        f"{counted(deaths, 'false death')}, and {counted(refuted, 'refuted suspicion')}"
    )


EXPERIMENT = Experiment(
    name="lossy",
    title="False deaths under packet loss",
    source="goal: no false death in 200 hours of 5 % loss",
    cases=cases,
    run=run,
    tables=tables,
    plot=plot,
    about="Each cluster runs for an hour under packet loss, without crashes or stalls.",
)

if __name__ == "__main__":
    main("lossy")
