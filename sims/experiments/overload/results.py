"""Tables and plot for the overload experiment."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from gossipgroups.config import Config
from gossipgroups.formatting.tables import Cell, Table, shown
from sims.experiments.experiment import Row
from sims.experiments.overload.run import quiet_bound, trust_bound
from sims.measures.quantile import quantile
from sims.measures.rows import grouped, number, numbers

if TYPE_CHECKING:
    from matplotlib.axes import Axes
    from matplotlib.figure import Figure

KINDS = ("scenario", "nodes", "machines", "starved", "supply")
SHOWN = 256
"""Cluster size to plot. Falls back to the largest available."""


def tables(rows: Sequence[Row]) -> Sequence[Table]:
    """Tabulate recovery times and peak traffic."""
    return [
        Table(
            "Seconds from the end of the overload until the cluster is quiet and local health recovers",
            (
                *KINDS,
                *("recovered", "quiet: p50", "max", "bound", "relapses"),
                *("healthy: p50", "max", "bound"),
            ),
            tuple(_ending(kind, grouped(runs, "seed")) for kind, runs in grouped(rows, *KINDS).items()),
            "Supply is the CPU available to the starved nodes, relative to their idle demand. The cluster "
            "is quiet after 5 consecutive seconds with all nodes alive and converged, no suspicions, and at "
            "most 1.2 times the idle traffic; relapses are later seconds that were not quiet. It is healthy "
            "when every local health score is 0.",
        ),
        Table(
            "Overload: peak traffic and false accusations",
            (
                *KINDS,
                *("idle rate", "peak 5 s while starved", "after the release"),
                *("suspicions per node", "deaths per node", "refutations per node"),
                "worst mean score",
            ),
            tuple(_traffic(kind, subset) for kind, subset in grouped(rows, *KINDS).items()),
            "Traffic is in datagrams per second for the whole cluster, and is the maximum over all runs. "
            "Suspicions and deaths are counted at each observer and refutations at the refuting node, "
            "averaged over the runs.",
        ),
    ]


def _ending(kind: tuple[Cell, ...], runs: dict[tuple[Cell, ...], list[Row]]) -> tuple[Cell, ...]:
    config, nodes = Config.lan(), int(str(kind[1]))
    endings = [subset[0] for subset in runs.values()]
    quiet, trusted = numbers(endings, "quiet_s"), numbers(endings, "trusted_s")
    return (
        *_named(kind),
        f"{len(quiet)} of {len(endings)}",
        *(quantile(quiet, fraction) for fraction in (0.5, 1)),
        quiet_bound(config, nodes),
        int(sum(numbers(endings, "relapses"))),
        *(quantile(trusted, fraction) for fraction in (0.5, 1)),
        trust_bound(config, nodes),
    )


def _traffic(kind: tuple[Cell, ...], rows: Sequence[Row]) -> tuple[Cell, ...]:
    runs, nodes = len(grouped(rows, "seed")), float(str(kind[1]))
    totals = [
        sum(number(row, name) * number(row, "lasted_s") for row in rows) / runs / nodes
        for name in ("suspicions", "deaths", "refutations")
    ]
    return (
        *_named(kind),
        number(rows[0], "idle"),
        *(
            quantile((number(row, "datagrams") for row in rows if (number(row, "at_s") > 0) is after), 1)
            for after in (False, True)
        ),
        *totals,
        max(numbers(rows, "awareness")),
    )


def _named(kind: tuple[Cell, ...]) -> tuple[Cell, ...]:
    *names, supply = kind
    fraction = float(str(supply))
    return (*names, f"× {fraction:g}" if fraction >= 1 else f"1/{1 / fraction:.0f}")


def plot(rows: Sequence[Row], figure: Figure) -> str:
    """Plot the datagram rate and mean health score over time, for the first run of each scenario."""
    size = SHOWN if any(row["nodes"] == SHOWN for row in rows) else max(numbers(rows, "nodes"))
    colours = {supply: f"C{index}" for index, (supply,) in enumerate(grouped(rows, "supply"))}
    panels = {("start", "all"): 0, ("run", "all"): 1, ("run", "quarter"): 2}
    axes = figure.subplots(2, len(panels), sharex="col", squeeze=False)
    for (scenario, starved), column in panels.items():
        subset = [
            row
            for row in rows
            if (row["scenario"], row["starved"], row["nodes"]) == (scenario, starved, size)
        ]
        _panel(axes[0][column], axes[1][column], subset, colours)
        who = "all" if starved == "all" else "a quarter"
        axes[0][column].set_title(
            f"{'start of' if scenario == 'start' else 'running'} {size:.0f}, {who} starved"
        )
    axes[0][0].set_ylabel("datagrams per second")
    axes[1][0].set_ylabel("mean local health score")
    endings = [subset[0] for subset in grouped(rows, *KINDS, "seed").values()]
    quiet = numbers(endings, "quiet_s")
    return (
        f"After CPU starvation, {len(quiet)} of {len(endings)} clusters become quiet again, the slowest of "
        f"them in {shown(max(quiet, default=None))} s"
    )


def _panel(above: Axes, below: Axes, rows: Sequence[Row], colours: dict[Cell, str]) -> None:
    for (machines, supply), subset in grouped(rows, "machines", "supply").items():
        first = next(iter(grouped(subset, "seed").values()))
        style = "-" if machines == "own" else "--"
        at, colour = numbers(first, "at_s"), colours[supply]
        label = f"CPU supply {_named((supply,))[0]}, {machines} machines"
        above.plot(at, [max(1.0, rate) for rate in numbers(first, "datagrams")], style, c=colour, label=label)
        below.plot(at, numbers(first, "awareness"), style, c=colour)
    above.set_yscale("log")
    if rows:
        above.axhline(number(rows[0], "idle"), color="grey", linewidth=0.6, label="idle rate")
    for ax in (above, below):
        ax.axvline(0, color="black", linewidth=0.6)
    below.set(xlabel="seconds from the release", ylim=(0, None))
