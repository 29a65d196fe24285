"""Five regions: changes, crashes, partitions and idle traffic at real inter-region latencies.

world.py    the regions and their links
run.py      the scenarios for one cluster
results.py  tables and plot
"""

from collections.abc import Sequence
from dataclasses import replace

from sims.experiments.experiment import Experiment, Scale
from sims.experiments.regions.results import plot, tables
from sims.experiments.regions.run import Case, run

PRESETS = ("lan", "wan")
LOSSES = (0.0, 0.01, 0.02)
SIZES = (
    Case("", 200, 0.0, 0, rest_s=300.0, spikes_s=300.0, changes=10, crashes=4, cuts=1, long_cuts=1),
    Case("", 40, 0.0, 0, rest_s=1200.0, spikes_s=1200.0, changes=40, crashes=10, cuts=3, long_cuts=2),
)
"""The large cluster comes first to balance the workers."""
QUICK_SIZES = (
    Case("", 20, 0.0, 0, rest_s=300.0, spikes_s=300.0, changes=10, crashes=3, cuts=1, long_cuts=1),
)
LARGE, LARGE_CUT_AT = 200, 0.01
"""Large clusters are partitioned at only one loss rate, because that is the slowest scenario."""


def cases(scale: Scale) -> Sequence[Case]:
    """Return all sizes, presets and loss rates. Jitter spikes run only without loss."""
    return [
        _case(size, preset, loss, scale.seed)
        for size in (QUICK_SIZES if scale.quick else SIZES)
        for preset in PRESETS
        for loss in LOSSES
    ]


def _case(size: Case, preset: str, loss: float, seed: int) -> Case:
    case = replace(size, preset=preset, loss=loss, seed=seed)
    if loss:
        case = replace(case, spikes_s=0.0)
    if case.nodes == LARGE and loss != LARGE_CUT_AT:
        case = replace(case, cuts=0, long_cuts=0)
    return case


EXPERIMENT = Experiment(
    name="regions",
    title="Five regions: changes, crashes, partitions and idle traffic",
    source="the lower bound on convergence time at these latencies",
    cases=cases,
    run=run,
    tables=tables,
    plot=plot,
    about="Nodes run in Washington, Frankfurt, Tokyo, Sydney and São Paulo, with one cloud provider's "
    "measured latencies and the lan and wan presets. The experiment measures the time to the last callback "
    "after joins, leaves and crashes, the events during and after a region's isolation, and idle traffic "
    "and suspicions under loss and high jitter.",
)
