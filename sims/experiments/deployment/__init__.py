"""Callbacks, starts and traffic while the nodes of a large cluster are being replaced."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import asdict
from typing import TYPE_CHECKING

from gossipgroups.simulator.tables import Table
from sims.experiments.deployment.cluster import COST, SEEDS, STALL, STALL_INTERVAL, Case, Deployment
from sims.experiments.experiment import Experiment, Row, Scale
from sims.measures.quantile import quantile
from sims.measures.rows import grouped, numbers

if TYPE_CHECKING:
    from matplotlib.figure import Figure

RATE = 20
RUNS = ((2000, RATE, 4.0), (1000, RATE, 4.0), (250, RATE, 8.0), (500, 3 * RATE, 3.0))
"""Nodes, replacements per second, and seconds. The slowest run comes first."""
QUICK_RUN = (40, RATE, 1.5)
LOSS = STALLING = 0.01


def cases(scale: Scale) -> list[Case]:
    """Return one case for each size and rate."""
    return [Case(*run, LOSS, STALLING, scale.seed) for run in ((QUICK_RUN,) if scale.quick else RUNS)]


def run(case: Case) -> list[Row]:
    """Run one case and return its row."""
    deployment = Deployment(case)
    deployment.run()
    delays, counts = deployment.delays, deployment.counts
    return [
        {
            **asdict(case),
            "p50, s": quantile(delays, 0.5),
            "p99, s": quantile(delays, 0.99),
            "max, s": quantile(delays, 1.0),
            "unconverged or missing": counts["unconverged"] + deployment.missing,
            "false deaths": len(deployment.failed),
            "start p50, s": quantile(deployment.opens, 0.5),
            "start max, s": quantile(deployment.opens, 1.0),
            "failed starts": counts["failed starts"],
            "datagrams/s": deployment.per_node_second("datagrams"),
            "KB/s": deployment.per_node_second("bytes") / 1000,
        }
    ]


def tables(rows: Sequence[Row]) -> list[Table]:
    """Tabulate the runs."""
    columns = tuple(column for column in rows[0] if column not in ("loss", "stalling", "seed"))
    ordered = [row for subset in grouped(rows, "rate", "nodes").values() for row in subset]
    return [
        Table(
            "Join and leave callbacks during a rolling deployment",
            columns,
            tuple(tuple(row[column] for column in columns) for row in ordered),
            "The rate is in replacements per second. Callbacks are timed from the call to join or stop, at "
            "every node that is never replaced; traffic is what such a node receives. A start has failed if "
            "it timed out or lacks a member of these nodes.",
        )
    ]


def plot(rows: Sequence[Row], figure: Figure) -> None:
    """Plot the callback latency by cluster size."""
    ax = figure.subplots()
    for (rate,), subset in grouped(rows, "rate").items():
        ordered = [row for same in grouped(subset, "nodes").values() for row in same]
        for column in ("p50, s", "p99, s"):
            label = f"{column.removesuffix(', s')}, {rate} replacements a second"
            ax.plot(numbers(ordered, "nodes"), numbers(ordered, column), marker="o", label=label)
    ax.set(xlabel="nodes", ylabel="seconds to a callback", ylim=(0, None))
    ax.legend()


EXPERIMENT = Experiment(
    name="deployment",
    title="Rolling deployments of large clusters",
    source=f"goal: p50 of 0.25 s and p99 of 1.5 s among 2,000 nodes, with {RATE} replaced per second",
    cases=cases,
    run=run,
    tables=tables,
    plot=plot,
    about=f"An encrypted cluster with {SEEDS} seeds starts from a converged table. Every node is a member of "
    f"one group. Old nodes stop and new ones start at random times, with {LOSS:.0%} loss. "
    f"{STALLING:.0%} of the nodes stall for {STALL:g} s about every {STALL_INTERVAL:g} s. A turn costs "
    f"{COST.turn * 1000:g} ms of CPU time, plus the measured costs of its datagrams, merges and snapshot.",
)
