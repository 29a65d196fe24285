"""Rapid's crash experiment alone, at the paper's size: ten of 1,000 machines are lost together.

The whole `rapid` experiment takes hours at this size, so this run has its own results.
"""

from __future__ import annotations

from collections.abc import Sequence
from statistics import median

from gossipgroups.simulator.tables import Table
from sims.experiments import rapid
from sims.experiments.experiment import Experiment, Row, Scale, main
from sims.experiments.rapid.scenarios import Case, run
from sims.measures.rows import grouped, numbers

SCENARIO = "machines crash"
FIGURES = {
    "first removal, s": "first removal, s",
    "all ten known to all, s": "all ten known to all, s",
    "last leave, s": "last leave callback, s",
    "views with leaves, median": "views per node: median",
    "views with leaves, max": "max",
    "batches of leaves, max": "callback batches: max",
    "unconverged leaves": "unconverged leaves",
    "false removals": "false removals",
}
"""Column titles by metric."""


def cases(scale: Scale) -> list[Case]:
    """Return the single case."""
    nodes = rapid.QUICK_NODES if scale.quick else rapid.NODES
    return [Case(SCENARIO, nodes, scale.seed, rapid.SECONDS[SCENARIO], has_group=True)]


def tables(rows: Sequence[Row]) -> list[Table]:
    """Tabulate the views and the traffic."""
    figures = {name: numbers(subset, "value") for (name,), subset in grouped(rows, "figure").items()}
    cells = (median(figures[name]) if figures[name] else None for name in FIGURES)
    views = Table(
        "Ten machines are lost together",
        ("nodes", *FIGURES.values()),
        ((rows[0]["nodes"], *cells),),
        "The ten nodes and the seed are members of a group that all nodes watch. Views are those of "
        "`Coordinator.views`; Rapid needs one. Leave callbacks do not wait for the other suspects, but "
        "their rounds are not polled meanwhile. A removal is a declaration of death.",
    )
    return [views, rapid.traffic_table(rows)]


EXPERIMENT = Experiment(
    name="rapid_crash",
    title="Rapid: ten crashes among 1,000 nodes",
    source=rapid.EXPERIMENT.source,
    cases=cases,
    run=run,
    tables=tables,
    plot=rapid.plot,
    about="Ten machines of an idle cluster are lost together. The experiment counts the views in which "
    "their members leave, and measures each node's traffic for two minutes.",
)

if __name__ == "__main__":
    main("rapid_crash")
