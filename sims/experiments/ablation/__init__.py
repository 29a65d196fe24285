"""Ablation: what each mechanism of the protocol gains in the situation that it exists for.

mechanisms.py  the rows: what to disable, and in which scenario
scenarios.py   the scenarios of the protocol
overlaps.py    those of mechanisms with similar purposes
jobs.py        the scenario of jobs
stubs.py       disables a mechanism
"""

import threading
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from statistics import median
from typing import TYPE_CHECKING

import click

from gossipgroups.formatting.tables import Cell
from sims.experiments.ablation.mechanisms import MECHANISMS
from sims.experiments.ablation.stubs import check_interpreted, find_target, replaced
from sims.experiments.experiment import Experiment, Row, Scale
from sims.measures.rows import grouped, number, numbers
from sims.tables import Table

if TYPE_CHECKING:
    from matplotlib.figure import Figure

_ONE_AT_A_TIME = threading.Lock()
"""A stub affects the whole process, and a Dask worker runs cases in several threads."""


@dataclass(frozen=True, slots=True)
class Case:
    """Two runs with the same seed: with the mechanism and without it."""

    mechanism: str
    nodes: int
    seed: int


def cases(scale: Scale) -> Sequence[Case]:
    """Return the cases of the selected mechanisms, after checking that each can be disabled."""
    check_interpreted()
    selected = {name: MECHANISMS[name] for name in scale.options.get("mechanism") or MECHANISMS}
    for mechanism in selected.values():
        find_target(mechanism.target)
    return [
        Case(name, mechanism.nodes, scale.seed + repeat)
        for name, mechanism in selected.items()
        for repeat in range(1 if scale.quick else mechanism.seeds)
    ]


def run(case: Case) -> Sequence[Row]:
    """Run one case and return its row."""
    mechanism = MECHANISMS[case.mechanism]
    with _ONE_AT_A_TIME:
        enabled = mechanism.scenario(case.nodes, case.seed)
        with replaced(mechanism.target, mechanism.stub):
            disabled = mechanism.scenario(case.nodes, case.seed)
    labels = {"situation": mechanism.situation, "cost": mechanism.cost}
    return [{**asdict(case), **labels, "with": enabled, "without": disabled}]


def tables(rows: Sequence[Row]) -> Sequence[Table]:
    """Tabulate each cost with and without its mechanism."""
    labels = ("mechanism", "situation", "nodes", "cost")
    lines: list[tuple[Cell, ...]] = []
    for key, subset in grouped(rows, *labels).items():
        gains = [number(row, "without") - number(row, "with") for row in subset]
        lines.append(
            (
                *key,
                *(pick(numbers(subset, column)) for pick in (median, max) for column in ("with", "without")),
                len(subset),
                sum(gain > 0 for gain in gains),
                sum(gain < 0 for gain in gains),
            )
        )
    return [
        Table(
            "Each mechanism, enabled and disabled",
            (*labels, "median: with", "without", "max: with", "without", "seeds", "better", "worse"),
            tuple(lines),
            "A lower cost is better. The last two columns count the seeds with which the mechanism lowered "
            "or raised it.",
        )
    ]


def plot(rows: Sequence[Row], figure: Figure) -> str:
    """Plot each run's cost, relative to the highest in its scenario."""
    ax = figure.subplots()
    groups = grouped(rows, "mechanism")
    figure.set_figheight(2 + 0.17 * len(groups))
    for index, subset in enumerate(groups.values()):
        highest = max(numbers(subset, "with") + numbers(subset, "without")) or 1
        for column, style, offset in (("with", "C0o", -0.1), ("without", "C1x", 0.1)):
            costs = [cost / highest for cost in numbers(subset, column)]
            ax.plot(
                costs,
                [index + offset] * len(costs),
                style,
                label=None if index else f"{column} the mechanism",
            )
    ax.set_yticks(range(len(groups)), [str(name) for (name,) in groups])
    ax.set_ylim(len(groups) - 0.5, -0.5)
    ax.grid(axis="y", alpha=0.3)
    ax.set(xlabel="cost, relative to the scenario's worst run")
    gains = sum(
        median(numbers(subset, "with")) < median(numbers(subset, "without")) for subset in groups.values()
    )
    return f"{gains} of {len(groups)} mechanisms lower the median cost of the situation that they exist for"


EXPERIMENT = Experiment(
    name="ablation",
    title="Ablation: the gain from each mechanism",
    source="the same code with one mechanism disabled",
    cases=cases,
    run=run,
    tables=tables,
    plot=plot,
    about="Each mechanism is disabled in turn, by replacing one function with a stub, in the situation that "
    "it exists for. This does not work if the protocol is compiled.",
    own_options=(
        click.Option(
            ["--mechanism"],
            type=click.Choice(list(MECHANISMS)),
            multiple=True,
            help="Run only this mechanism; repeatable.",
        ),
    ),
)
