"""How long shards are idle when all nodes of a large cluster share a job, and some crash or are replaced."""

from collections.abc import Sequence
from dataclasses import asdict
from typing import TYPE_CHECKING

from gossipgroups.formatting.tables import shown
from gossipgroups.formatting.text import counted
from sims.experiments.deployment import KILLS, LOSS, LOST_MACHINES
from sims.experiments.experiment import Experiment, Row, Scale
from sims.experiments.large_job.workers import CAUSES, START_SPREAD, Case, Workers
from sims.measures.quantile import quantile
from sims.measures.rows import numbers
from sims.tables import Table

if TYPE_CHECKING:
    from matplotlib.figure import Figure

SIZES, QUICK_SIZE = (500, 50), 20
"""The slowest run comes first."""
SHARDS = 1024
SECONDS = 6.0
REPLACED_PER_SECOND = 0.01
"""The same fraction of the nodes as in the deployment of 2,000."""


def cases(scale: Scale) -> list[Case]:
    """Return one case for each size."""
    return [
        Case(
            *(nodes, SHARDS, SECONDS, round(REPLACED_PER_SECOND * SECONDS * nodes)),
            *(KILLS, LOST_MACHINES, LOSS, scale.seed),
        )
        for nodes in ((QUICK_SIZE,) if scale.quick else SIZES)
    ]


def run(case: Case) -> list[Row]:
    """Run one case and return its row."""
    workers = Workers(case)
    workers.run()
    idle = {
        f"{cause} {name}, s": quantile(samples, fraction) if samples else None
        for cause, samples in workers.idle.items()
        for name, fraction in (("p50", 0.5), ("max", 1.0))
    }
    return [
        {
            **asdict(case),
            "overlaps": workers.overlaps,
            "first balanced, s": workers.first_balance,
            "balanced again, s": workers.second_balance,
            **idle,
            "CPU, ms/s": 1000 * workers.cpu_seconds / case.nodes / case.seconds,
        }
    ]


def tables(rows: Sequence[Row]) -> list[Table]:
    """Tabulate the runs."""
    omitted = ("seconds", "kills", "lost_machines", "loss", "seed")
    columns = tuple(column for column in rows[0] if column not in omitted)
    note = (
        "The job is balanced when every shard runs once, and shares differ by at most one. Balance is timed "
        "from the first start, and from the end of the changes. The other times say how long a shard "
        "was idle after a move (a stop or a rebalancing), a kill or the loss of its machine. CPU time is the "
        "mean per node during the changes, including the simulated network, and does not delay the nodes."
    )
    lines = tuple(tuple(row[column] for column in columns) for row in rows)
    return [Table("One job that every node calls", columns, lines, note)]


def plot(rows: Sequence[Row], figure: Figure) -> str:
    """Plot the longest idle times by cluster size."""
    ax = figure.subplots()
    for cause in CAUSES:
        measured = [row for row in rows if row[f"{cause} max, s"] is not None]
        ax.plot(
            numbers(measured, "nodes"),
            numbers(measured, f"{cause} max, s"),
            marker="o",
            label=f"after a {cause}",
        )
    ax.set(
        xlabel="nodes",
        ylabel="longest idle time of a shard, s",
        xticks=numbers(rows, "nodes"),
        ylim=(0, None),
    )
    longest = max((idle for cause in CAUSES for idle in numbers(rows, f"{cause} max, s")), default=None)
    return (
        f"Among up to {max(numbers(rows, 'nodes')):,} nodes, a shard is idle for at most {shown(longest)} s, "
        f"with {counted(int(sum(numbers(rows, 'overlaps'))), 'overlap')}"
    )


EXPERIMENT = Experiment(
    name="large_job",
    title="A job in a large cluster",
    source="goal: no overlap, and no shard idle for over 5.2 s, or 34.2 s after a lost machine",
    cases=cases,
    run=run,
    tables=tables,
    plot=plot,
    about=f"All nodes start within {START_SPREAD:g} s, and share {SHARDS:,} shards. For {SECONDS:g} s, "
    f"{REPLACED_PER_SECOND:.0%} of them are then replaced per second, with {LOSS:.0%} loss. Meanwhile "
    f"{KILLS} processes are killed, {LOST_MACHINES} machines are lost, and all seeds move to new addresses.",
)
