"""Repeats an experiment with other seeds, and shows how far the runs differ.

This is for experiments in which a run yields one figure per condition. The others tabulate many samples.
"""

from collections.abc import Iterable, Sequence
from dataclasses import replace
from statistics import median
from typing import Any

import click

from gossipgroups.formatting.tables import Cell, shown
from sims.experiments.experiment import Row, Scale
from sims.measures.rows import number, numbers

RUNS = click.Option(
    ["--runs"], type=click.IntRange(1), help="Run each condition with this many seeds, up to --repetitions."
)
SEED_STRIDE = 1000
"""The distance between the seeds of two runs. It exceeds the number of seeds that one run uses."""


def repeated(cases: Sequence[Any], scale: Scale) -> list[Any]:
    """Return each case once for each run that `--runs` asks for."""
    runs = scale.options.get("runs") or 1
    return [replace(case, seed=case.seed + run * SEED_STRIDE) for case in cases for run in range(runs)]


def by_run(rows: Sequence[Row]) -> list[list[Row]]:
    """Split the rows of repeated cases into their runs."""
    first_seed = min(numbers(rows, "seed"))
    runs: dict[float, list[Row]] = {}
    for row in rows:
        run = (number(row, "seed") - first_seed) // SEED_STRIDE
        runs.setdefault(run, []).append(row)
    return list(runs.values())


def ranged(figures: Iterable[float | None]) -> Cell:
    """Return the median of the runs' figures, and their range if they differ. Omit missing ones."""
    known = [figure for figure in figures if figure is not None]
    if not known:
        return None
    middle, lowest, highest = median(known), shown(min(known)), shown(max(known))
    if lowest == highest:
        return middle
    return f"{shown(middle)} ({lowest} to {highest})"


def explain_ranges(rows: Sequence[Row]) -> str:
    """Return a sentence to append to a table's note, or nothing for a single run."""
    runs = len(by_run(rows))
    return f" Figures are medians of {runs} runs, and brackets have their range." if runs > 1 else ""
