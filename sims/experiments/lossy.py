"""Suspicions and false deaths during hours of packet loss.

Uniform loss is the only fault, so every death is a false positive.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import asdict, dataclass
from typing import TYPE_CHECKING

from gossipgroups.config import Config
from gossipgroups.simulator.tables import Table
from gossipgroups.testing.medium import Line
from sims.engine import Simulation
from sims.experiments.detection import LATENCIES
from sims.experiments.experiment import Experiment, Row, Scale, main
from sims.measures.accused import Accused
from sims.measures.cluster import make_whole, start_nodes
from sims.measures.rows import grouped, numbers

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


def plot(rows: Sequence[Row], figure: Figure) -> None:
    """Plot the distribution of refuted suspicions per node-hour."""
    ax = figure.subplots()
    for (nodes, loss), subset in grouped(rows, "nodes", "loss").items():
        rates = sorted(
            HOUR * float(str(row["refutations"])) / float(str(row["seconds"])) / float(str(nodes))
            for row in subset
        )
        fractions = [(index + 1) / len(rates) for index in range(len(rates))]
        ax.step(rates, fractions, where="post", label=f"{nodes} nodes, {float(str(loss)):.0%} loss")
    ax.set(xlabel="refuted suspicions per node-hour", ylabel="fraction of runs", ylim=(0, 1))
    ax.legend()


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
