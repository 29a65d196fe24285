"""Overload: whether a cluster recovers unaided from temporary CPU starvation.

machines.py  limited CPUs and their run queue
quiet.py     recovery criteria and traffic samples
run.py       one overload scenario
results.py   tables and plot
"""

from collections.abc import Sequence

from sims.experiments.experiment import Experiment, Scale
from sims.experiments.overload.results import plot, tables
from sims.experiments.overload.run import Case, run

START_SECONDS, RUN_SECONDS = 10.0, 30.0
LIMIT = 300.0
"""Seconds allowed for recovery after the overload."""
START_SUPPLIES = (10.0, 1.0, 1 / 10, 1 / 30)
RUN_SUPPLIES = (1 / 10, 1 / 30, 1 / 100)
MACHINES = ("own", "shared")
REPEATS = {("start", "all"): 10, ("run", "all"): 8, ("run", "quarter"): 2}
"""Runs per scenario. Starving only a quarter of the nodes takes ten times as long to simulate."""


def cases(scale: Scale) -> Sequence[Case]:
    """Return cases for starting and running clusters, starved on dedicated or shared machines."""
    sizes = (32,) if scale.quick else (64, 256)
    kinds = (
        *(("start", supply, "all", START_SECONDS) for supply in START_SUPPLIES),
        *(("run", supply, starved, RUN_SECONDS) for starved in ("all", "quarter") for supply in RUN_SUPPLIES),
    )
    return [
        Case(scenario, nodes, machines, supply, starved, lasting, LIMIT, scale.seed + repeat)
        for nodes in sizes
        for scenario, supply, starved, lasting in kinds
        for machines in MACHINES
        for repeat in range(1 if scale.quick else REPEATS[scenario, starved])
    ]


EXPERIMENT = Experiment(
    name="overload",
    title="Overload and recovery",
    source="the recovery bounds that the timers imply",
    cases=cases,
    run=run,
    tables=tables,
    plot=plot,
    about="All nodes, or a quarter of them, are starved of CPU during a simultaneous start (10 s) or in a "
    "running cluster (30 s). They are throttled individually or contend for two cores. The experiment "
    "measures the time from the end of the overload until the cluster has recovered.",
)
