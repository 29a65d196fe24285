"""Callbacks, starts and traffic while the nodes of a large cluster are being replaced."""

from collections.abc import Sequence
from dataclasses import asdict
from typing import TYPE_CHECKING

import click

from gossipgroups.formatting.tables import shown
from sims.experiments import runs
from sims.experiments.deployment.cluster import COST, DNS_LAG, SEEDS, STALL, STALL_INTERVAL, Case, Deployment
from sims.experiments.experiment import Experiment, Row, Scale
from sims.measures.quantile import quantile
from sims.measures.rows import grouped, numbers
from sims.tables import Table

if TYPE_CHECKING:
    from matplotlib.figure import Figure

RATE = 20
RUNS = ((1000, RATE, 4.0), (250, RATE, 8.0), (500, 3 * RATE, 3.0))
"""Nodes, replacements per second, and seconds. The slowest run comes first."""
QUICK_RUN = (40, RATE, 1.5)
FAULTY_RUN, REPETITIONS = (2000, RATE, 6.0), 3
KILLS, LOST_MACHINES = 5, 3
LOSS = STALLING = 0.01
CRASH_COLUMNS = ("kill p50, s", "kill max, s", "lost machine p50, s", "lost machine max, s")
FAULT_COLUMNS = ("kills", "lost_machines", "replaced_seeds")


def cases(scale: Scale) -> list[Case]:
    """Return the cases that the options select, once for each of `--runs`."""
    return runs.repeated(_conditions(scale), scale)


def _conditions(scale: Scale) -> list[Case]:
    """By default, return the repeated case with faults, and one without for each other size and rate."""
    nodes, seconds = scale.options.get("nodes"), scale.options.get("seconds")
    if nodes or seconds:
        usual_nodes, _, usual_seconds = QUICK_RUN if scale.quick else FAULTY_RUN
        return [faulty_case(nodes or usual_nodes, seconds or usual_seconds, scale.seed)]
    if scale.quick:
        return [Case(*QUICK_RUN, LOSS, STALLING, scale.seed)]
    seeds = range(scale.seed, scale.seed + REPETITIONS)
    nodes, _, seconds = FAULTY_RUN
    faulty = [faulty_case(nodes, seconds, seed) for seed in seeds]
    return faulty + [Case(*run, LOSS, STALLING, scale.seed) for run in RUNS]


def faulty_case(nodes: int, seconds: float, seed: int) -> Case:
    """Return a case with as many faults per second as `FAULTY_RUN`. Each seed is replaced at most once."""
    _, rate, usual_seconds = FAULTY_RUN
    kills, lost_machines, replaced_seeds = (
        round(count * seconds / usual_seconds) for count in (KILLS, LOST_MACHINES, SEEDS)
    )
    ending = round(rate * seconds) + kills + lost_machines
    if nodes <= SEEDS + ending:
        raise click.UsageError(
            f"cannot run {nodes} nodes for {seconds:g} s, in which {ending} of them end; raise --nodes above "
            f"{SEEDS + ending}, or lower --seconds"
        )
    return Case(nodes, rate, seconds, LOSS, STALLING, seed, kills, lost_machines, min(replaced_seeds, SEEDS))


def run(case: Case) -> list[Row]:
    """Run one case and return its row."""
    deployment = Deployment(case)
    deployment.run()
    delays, counts = deployment.delays, deployment.counts
    crashes = [
        quantile(samples, fraction) if samples else None
        for samples in (deployment.kill_delays, deployment.loss_delays)
        for fraction in (0.5, 1.0)
    ]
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
            **dict(zip(CRASH_COLUMNS, crashes, strict=True)),
        }
    ]


def _has_faults(row: Row) -> bool:
    return any(map(row.get, FAULT_COLUMNS))  # the rows of 0.5.0 lack these columns


def tables(rows: Sequence[Row]) -> list[Table]:
    """Tabulate the runs."""
    omitted = ("loss", "stalling", "seed", *FAULT_COLUMNS, *CRASH_COLUMNS)
    columns = tuple(column for column in rows[0] if column not in omitted)
    ordered = [row for subset in grouped(rows, "rate", "nodes").values() for row in subset]
    found = [
        Table(
            "Join and leave callbacks during a rolling deployment",
            columns,
            tuple(tuple(row[column] for column in columns) for row in ordered),
            "The rate is in replacements per second. Callbacks are timed from the call to join or stop, at "
            "every node that is never replaced; traffic is what such a node receives. A start has failed if "
            "it timed out or lacks a member of these nodes.",
        )
    ]
    if faulty := [row for row in ordered if _has_faults(row)]:
        columns = ("nodes", *FAULT_COLUMNS, *CRASH_COLUMNS)
        found.append(
            Table(
                "Leave callbacks after the crashes in those runs",
                tuple(column.replace("_", " ") for column in columns),
                tuple(tuple(row[column] for column in columns) for row in faulty),
                "The first table includes these callbacks in its counts, but not in its times.",
            )
        )
    return found


def plot(rows: Sequence[Row], figure: Figure) -> str:
    """Plot the callback latency by cluster size."""
    ax = figure.subplots()
    labelled = [{**row, "faults": ", with faults" if _has_faults(row) else ""} for row in rows]
    for index, ((rate, faults), subset) in enumerate(grouped(labelled, "rate", "faults").items()):
        ordered = [row for same in grouped(subset, "nodes").values() for row in same]
        for column, style in (("p50, s", "o-"), ("p99, s", "x--")):
            label = f"{column.removesuffix(', s')}, {rate} replacements a second{faults}"
            ax.plot(numbers(ordered, "nodes"), numbers(ordered, column), f"C{index}{style}", label=label)
    ax.set(xlabel="nodes", ylabel="seconds to a callback", xticks=numbers(rows, "nodes"), ylim=(0, None))
    nodes = max(numbers(rows, "nodes"))
    largest = [row for row in rows if row["nodes"] == nodes]
    p50, p99 = (shown(max(numbers(largest, column), default=None)) for column in ("p50, s", "p99, s"))
    return (
        f"In a rolling deployment of {nodes:,} nodes, callbacks have a p50 of at most {p50} s, and a p99 of "
        f"at most {p99} s"
    )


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
    f"{COST.turn * 1000:g} ms of CPU time, plus the measured costs of its datagrams, merges and snapshot. "
    f"In a run that replaces seeds, every node learns their new addresses within {DNS_LAG:g} s.",
    own_options=(
        click.Option(
            ["--nodes"], type=click.IntRange(1), help="Run only the case with faults, at this size."
        ),
        click.Option(
            ["--seconds"],
            type=click.FloatRange(0.1, 3600),
            help="Run only the case with faults, for this long, with as many faults per second.",
        ),
        runs.RUNS,
    ),
)
