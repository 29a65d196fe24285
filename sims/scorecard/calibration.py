"""Measures, from the six rounds of a baseline, which losses pass and how often unchanged code fails."""

from collections.abc import Iterator, Mapping, Sequence
from random import Random
from statistics import median
from typing import NamedTuple

from sims.scorecard.figures import LATENCIES, QUANTILES, WRONG_RESULTS, significant_loss
from sims.scorecard.rounds import ROUNDS_TO_FAIL, play_and_confirm
from sims.scorecard.scores import Scores, cluster_of
from sims.scorecard.verdicts import find_differences

ROUNDS = 6
"""The rounds of a baseline, and of the run that a release compares with it."""
LOSS = 0.5


class Miss(NamedTuple):
    """The share of release runs in which a loss in one latency passes."""

    row: str
    latency: str
    share: float

    @property
    def is_usual(self) -> bool:
        return self.share >= 0.5


class FalseAlarms(NamedTuple):
    """The shares of splits in which unchanged code looks worse."""

    after_one_round: float
    after_playing_on: float
    with_three_rounds: float


def find_misses(baseline: Scores, trials: int, loss: float = LOSS) -> Iterator[Miss]:
    """Yield how often each latency passes although all its times have grown by `loss`.

    This is a bootstrap: each trial draws both a baseline and a run from the recorded plays.
    """
    for row, figures in baseline.items():
        for latency in (latency for latency in LATENCIES if median(figures[latency])):
            samples = {name: figures[name] for name in figures if QUANTILES.get(name, name) == latency}
            passes = sum(_passes(samples, loss, f"{row} {trial}") for trial in range(trials))
            yield Miss(row, latency, passes / trials)


def _passes(samples: Mapping[str, list[float]], loss: float, seed: str) -> bool:
    for figure, values in samples.items():
        random = Random(seed)  # so that all figures come from the same plays
        old = random.choices(values, k=len(values))
        new = [value * (1 + loss) for value in random.choices(values, k=len(values))]
        if significant_loss(figure, old, new) > 0:
            return False
    return True


def count_false_alarms(baseline: Scores, splits: int) -> FalseAlarms:
    """Compare three random rounds of each cluster with the other three. A wrong result is no false alarm."""
    rows = {
        row: {figure: values for figure, values in figures.items() if figure not in WRONG_RESULTS}
        for row, figures in baseline.items()
    }
    outcomes = [_judge_split(rows, Random(split)) for split in range(splits)]
    return FalseAlarms(*(sum(alarms) / splits for alarms in zip(*outcomes, strict=True)))


def _judge_split(baseline: Scores, random: Random) -> tuple[bool, bool, bool]:
    clusters = list(dict.fromkeys(map(cluster_of, baseline)))
    orders = {cluster: random.sample(range(ROUNDS), ROUNDS) for cluster in clusters}

    def replay(names: Sequence[str], numbers: range) -> Scores:
        return {
            row: select_rounds(figures, [orders[cluster_of(row)][number] for number in numbers])
            for row, figures in baseline.items()
            if cluster_of(row) in names
        }

    others = {"others": replay(clusters, range(ROUNDS_TO_FAIL, ROUNDS))}

    def fails(scores: Scores) -> bool:
        return any(difference.fails for difference in find_differences(scores, others, {}))

    return (
        fails(replay(clusters, range(1))),
        fails(play_and_confirm(replay, clusters, 1, others, {})),
        fails(replay(clusters, range(ROUNDS_TO_FAIL))),
    )


def select_rounds(figures: Mapping[str, list[float]], numbers: Sequence[int]) -> dict[str, list[float]]:
    """Return the values of some rounds. Raises `ValueError` unless the row divides into `ROUNDS`."""
    selected = {}
    for figure, values in figures.items():
        size, remainder = divmod(len(values), ROUNDS)
        if remainder:
            raise ValueError(f"cannot split {len(values)} plays; use a run that has --rounds {ROUNDS}")
        selected[figure] = [
            value for number in numbers for value in values[number * size : (number + 1) * size]
        ]
    return selected
