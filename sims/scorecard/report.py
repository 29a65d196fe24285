"""Formats the figures of a run, and their differences from the baselines."""

from __future__ import annotations

from statistics import fmean

from gossipgroups.simulator.tables import Cell, Table, shown
from sims.scorecard.figures import TOLERANCES
from sims.scorecard.scores import Scores
from sims.scorecard.verdicts import Difference


def tabulate(scores: Scores) -> Table:
    rows: list[tuple[Cell, ...]] = [
        (row, *(fmean(scores[row][figure]) for figure in TOLERANCES)) for row in scores
    ]
    return Table("Means over seeds; times in virtual seconds", ("row", *TOLERANCES), tuple(rows))


def describe(difference: Difference) -> str:
    release, row, figure = difference.subject
    change = f"than {release}: {row}, {figure} {shown(difference.old)} -> {shown(difference.new)}"
    if not difference.is_worse:
        return f"better {change}"
    if difference.reason is None:
        return f"WORSE {change}, without a reason"
    ceiling = shown(difference.reason.ceiling)
    if difference.fails:
        return f"WORSE {change}, beyond its reason's ceiling of {ceiling}"
    return f"worse {change}, accepted up to {ceiling}: {difference.reason.why}"
