"""Formats the figures of a run, their differences from the baselines, and the calibration."""

from collections.abc import Iterable, Iterator, Sequence
from statistics import fmean

from gossipgroups.formatting.tables import Cell, shown
from sims.scorecard.calibration import LOSS, FalseAlarms, Miss
from sims.scorecard.figures import TOLERANCES
from sims.scorecard.scores import Scores
from sims.scorecard.verdicts import Difference
from sims.tables import Table


def tabulate(scores: Scores) -> Table:
    rows: list[tuple[Cell, ...]] = [
        (row, *(fmean(scores[row][figure]) for figure in TOLERANCES)) for row in scores
    ]
    return Table("Means over plays; times in virtual seconds", ("row", *TOLERANCES), tuple(rows))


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


def describe_small_steps(steps: Iterable[Difference]) -> Iterator[str]:
    """Yield one line per figure with the value in each release, which shows steps that add up."""
    by_figure: dict[tuple[str, str], list[Difference]] = {}
    for step in steps:
        by_figure.setdefault((step.subject.row, step.subject.figure), []).append(step)
    for (row, figure), group in by_figure.items():
        earlier = ", ".join(f"{shown(step.old)} in {step.subject.release}" for step in group)
        yield f"slightly worse: {row}, {figure} {earlier} -> {shown(group[0].new)}"


def describe_calibration(name: str, misses: Sequence[Miss], alarms: FalseAlarms) -> Iterator[str]:
    usual = [miss for miss in misses if miss.is_usual]
    for miss in usual:
        yield f"{name}: {miss.row}, {miss.latency} passes in {miss.share:.0%} of the runs"
    yield (
        f"{name}: a loss of {LOSS:.0%} usually passes in {len(usual)} of {len(misses)} latencies, "
        f"and on average in {sum(miss.share for miss in misses):.0f}"
    )
    yield (
        f"{name}: unchanged code looks worse in {alarms.after_one_round:.0%} of the splits after one round, "
        f"in {alarms.after_playing_on:.0%} after playing on, "
        f"and in {alarms.with_three_rounds:.0%} with --rounds 3"
    )
