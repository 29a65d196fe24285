"""Decides how many rounds each cluster plays."""

from collections.abc import Callable, Mapping, Sequence

from sims.scorecard.reasons import Reason, Subject
from sims.scorecard.scores import Scores, cluster_of
from sims.scorecard.verdicts import find_differences

ROUNDS_TO_FAIL = 3
"""Among hundreds of figures, the few seeds of a single round are too often all unlucky in one."""


def play_and_confirm(
    play: Callable[[Sequence[str], range], Scores],
    clusters: Sequence[str],
    rounds: int,
    baselines: Mapping[str, Scores],
    reasons: Mapping[Subject, Reason],
) -> Scores:
    """Call `play` with clusters and round numbers. A failing cluster plays on, up to `ROUNDS_TO_FAIL`."""
    scores = play(clusters, range(rounds))
    for number in range(rounds, ROUNDS_TO_FAIL):
        differences = find_differences(scores, baselines, reasons)
        failing = {cluster_of(difference.subject.row) for difference in differences if difference.fails}
        if not failing:
            break
        for row, figures in play(sorted(failing), range(number, number + 1)).items():
            for figure, values in figures.items():
                scores[row][figure] += values
    return scores
