"""Rapid (Suresh et al., ATC 2018): the paper's bootstrap and fault experiments on 1,000 nodes."""

from collections.abc import Iterable, Sequence
from statistics import median
from typing import TYPE_CHECKING

import click

from gossipgroups.formatting.tables import Cell, shown
from gossipgroups.formatting.text import counted
from sims.experiments.experiment import Experiment, Row, Scale
from sims.experiments.rapid.scenarios import FAULTS, SPREADS, Case, run
from sims.measures.rows import number
from sims.tables import Table

if TYPE_CHECKING:
    from matplotlib.figure import Figure

SCENARIOS = [*SPREADS, *FAULTS]
SECONDS = {
    "machines crash": 120.0,
    "processes crash": 60.0,
    "ingress flips": 120.0,
    "egress loss": 120.0,
    "ingress loss": 120.0,
}
"""Observation time after each fault. An unconfirmed suspicion lasts 72 s with 1,000 nodes."""
QUICK_SECONDS = {"machines crash": 60.0, "ingress flips": 80.0, "egress loss": 20.0, "ingress loss": 10.0}
QUICK_NODES = 100
NODES = 1000
MOST_NODES = 2000
SPREAD_NODES = 300
"""Cluster size for staggered starts, whose cost is quadratic because each join converges separately."""
SEEDS = {"start": 2, "machines crash": 2, "processes crash": 2}
"""Runs per scenario; the default is 1."""
VIEWS_SCENARIO = "machines crash"
VIEW_COLUMNS = {
    "first removal, s": "first removal, s",
    "all ten known to all, s": "all ten known to all, s",
    "last leave, s": "last leave callback, s",
    "views with leaves, median": "views per node: median",
    "views with leaves, max": "max",
    "batches of leaves, max": "callback batches: max",
    "unconverged leaves": "unconverged leaves",
    "false removals": "false removals",
}
"""Column titles by metric, for `--views`."""

MEMBERLIST_START = ("memberlist", "1,000", 45, None, 901, None)
RAPID_START = ("Rapid", "1,000", 29, None, 4, 4)
"""The paper's bootstrap times and numbers of distinct logged sizes (figure 5, table 1)."""
RATES = {
    "memberlist": (0.54, 5.6, 7.4, 0.64, 6.4, 8.0),
    "Rapid": (0.71, 3.7, 9.6, 0.71, 3.7, 11.4),
    "goal": (0.7, 6.0, 12.0, 0.7, 6.0, 12.0),
}
"""KB/s received and sent by a process: mean, 99th percentile, maximum (table 2 of the paper)."""
RATE_COLUMNS = tuple(f"{way} {name}, KB/s" for way in ("received", "sent") for name in ("mean", "p99", "max"))


def cases(scale: Scale) -> list[Case]:
    """Return the cases, slowest first."""
    if scale.options.get("views"):
        nodes = QUICK_NODES if scale.quick else NODES
        return [Case(VIEWS_SCENARIO, nodes, scale.seed, SECONDS[VIEWS_SCENARIO], has_group=True)]
    if scale.quick:
        return [
            Case(name, QUICK_NODES, scale.seed, QUICK_SECONDS.get(name, SECONDS.get(name, 0.0)))
            for name in (*reversed(FAULTS), *SPREADS)
        ]
    return [
        Case("start", MOST_NODES, scale.seed),
        *(
            Case(
                name,
                SPREAD_NODES if SPREADS.get(name) else NODES,
                scale.seed + turn,
                SECONDS.get(name, 0.0),
            )
            for name in (*reversed(FAULTS), *SPREADS)
            for turn in range(SEEDS.get(name, 1))
        ),
    ]


def tables(rows: Sequence[Row]) -> list[Table]:
    """Tabulate startup, faults and traffic."""
    figures = _figures(rows)
    if any(VIEW_COLUMNS.keys() <= metrics.keys() for metrics in figures.values()):
        return [_views_table(rows), _traffic_table(rows)]
    starts = {key: metrics for key, metrics in figures.items() if key[0] in SPREADS}
    faults = {key: metrics for key, metrics in figures.items() if key[0] in FAULTS}
    return [
        Table(
            "Bootstrap: one seed, then all other nodes 10 s later",
            ("scenario", "nodes", "full discovery, s", "sizes observed", "sizes logged", "converged views"),
            (
                MEMBERLIST_START,
                RAPID_START,
                *(
                    (
                        name,
                        f"{nodes:,}",
                        *_picked(metrics, "all see all, s", "sizes shown", "sizes logged", "settled views"),
                    )
                    for (name, nodes), metrics in starts.items()
                ),
            ),
            "Values are medians over the runs. Logged sizes are sampled by each process once per second, as "
            "in the paper. Observed sizes include every size that any process saw after joining. A "
            "converged view is a live set known to be shared by all its nodes. When starts are spread over "
            "10 s, each join converges within milliseconds, so there is about one accurate view per join.",
        ),
        Table(
            "Ten faulty nodes",
            (
                "what",
                "nodes",
                "first removal, s",
                "all ten known to all, s",
                "removals of each",
                "still live at the end, %",
                "false suspicions",
                "false removals",
                "sizes logged",
                "converged views",
                "unconverged reports",
            ),
            tuple(
                (
                    name,
                    nodes,
                    *_picked(
                        metrics, "first removal, s", "all ten known to all, s", "removals of each faulty"
                    ),
                    _percent(metrics["held live at the end"]),
                    *_picked(
                        metrics,
                        "suspicions of healthy",
                        "false removals",
                        "sizes logged",
                        "settled views",
                        "told unsettled",
                    ),
                )
                for (name, nodes), metrics in faults.items()
            ),
            "The table shows how healthy nodes see the ten faulty nodes; false suspicions and removals "
            "concern other healthy nodes. Converged views include the view before the fault. In the ingress "
            "flips scenario, inbound traffic is dropped for 20 s in every 40 s. The loss scenarios drop 80 "
            "% of datagrams.",
        ),
        _traffic_table(rows),
    ]


def _views_table(rows: Sequence[Row]) -> Table:
    return Table(
        "Ten machines are lost together",
        ("nodes", *VIEW_COLUMNS.values()),
        tuple((nodes, *_picked(metrics, *VIEW_COLUMNS)) for (_, nodes), metrics in _figures(rows).items()),
        "The ten nodes and the seed are members of a group that all nodes watch. Views are those of "
        "`Coordinator.views`; Rapid needs one. Leave callbacks do not wait for the other suspects, but "
        "their rounds are not polled meanwhile. A removal is a declaration of death.",
    )


def _traffic_table(rows: Sequence[Row]) -> Table:
    """Tabulate the traffic of each scenario beside the paper's."""
    return Table(
        "KB/s per process",
        ("what", "nodes", *RATE_COLUMNS),
        (
            *((name, None, *rates) for name, rates in RATES.items()),
            *(
                (name, nodes, *_picked(metrics, *RATE_COLUMNS))
                for (name, nodes), metrics in _figures(rows).items()
            ),
        ),
        "Rates are measured for each healthy process in one-second windows after the start or fault, "
        "and include IPv4 and UDP headers. During startup, the seed has the highest rate.",
    )


def plot(rows: Sequence[Row], figure: Figure) -> str:
    """Plot the cluster size seen by healthy nodes over time, with one panel per scenario."""
    series: dict[str, dict[str, list[tuple[float, float]]]] = {}
    first = {row["scenario"]: (row["nodes"], row["seed"]) for row in reversed(rows)}
    for row in rows:
        if row["at"] is not None and (row["nodes"], row["seed"]) == first[row["scenario"]]:
            lines = series.setdefault(str(row["scenario"]), {})
            lines.setdefault(str(row["figure"]), []).append((number(row, "at"), number(row, "value")))
    panels = iter(figure.subplots(min(2, len(series)), (len(series) + 1) // 2, squeeze=False).flat)
    ordered = sorted(series.items(), key=lambda item: SCENARIOS.index(item[0]))
    for (name, lines), axes in zip(ordered, panels, strict=False):
        smallest, middle, largest = (
            [value for _, value in lines[f"{which} size"]] for which in ("smallest", "median", "largest")
        )
        seconds = [second for second, _ in lines["median size"]]
        axes.fill_between(seconds, smallest, largest, alpha=0.3, label="smallest to largest")
        axes.plot(seconds, middle, label="median of the healthy nodes")
        axes.set_title(name)
        axes.set_xlabel("seconds")
    for axes in panels:
        axes.set_axis_off()
    figure.supylabel("size of the cluster, as healthy nodes see it", fontsize="medium")
    faults = [metrics for (name, _), metrics in _figures(rows).items() if name in FAULTS]
    removals = int(sum(sum(metrics["false removals"]) for metrics in faults))
    title = f"Faults on ten nodes cause {counted(removals, 'false removal')} of healthy nodes"
    for (name, nodes), metrics in _figures(rows).items():
        if name == "machines crash" and (times := metrics["all ten known to all, s"]):
            return (
                f"{title}; among {nodes:,} nodes, all know of ten lost machines after {shown(median(times))} "
                "s"
            )
    return title


Figures = dict[str, list[float]]


def _figures(rows: Iterable[Row]) -> dict[tuple[str, int], Figures]:
    """Group the values of all runs by scenario and size, then by metric."""
    found: dict[tuple[str, int], Figures] = {}
    for row in rows:
        if row["at"] is None:
            figures = found.setdefault((str(row["scenario"]), int(number(row, "nodes"))), {})
            values = figures.setdefault(str(row["figure"]), [])
            if row["value"] is not None:
                values.append(number(row, "value"))
    return dict(sorted(found.items(), key=lambda item: (SCENARIOS.index(item[0][0]), item[0][1])))


def _picked(figures: Figures, *names: str) -> tuple[Cell, ...]:
    return tuple(median(figures[name]) if figures[name] else None for name in names)


def _percent(values: list[float]) -> float:
    return 100 * median(values)


EXPERIMENT = Experiment(
    name="rapid",
    title="Rapid: bootstrapping 1,000 nodes, and faults on ten of them",
    source="Suresh et al., Stable and Consistent Membership at Scale with Rapid, USENIX ATC 2018",
    cases=cases,
    run=run,
    tables=tables,
    plot=plot,
    about="A seed starts, followed 10 s later by all other nodes. Once the cluster is idle, ten nodes "
    "crash, lose inbound traffic for 20 s in every 40 s, or suffer 80 % outbound or inbound loss.",
    own_options=(
        click.Option(
            ["--views"],
            is_flag=True,
            help="Only lose ten machines, and count the views of a group in which their members leave.",
        ),
    ),
)
