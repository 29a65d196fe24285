"""Compares a run with the baselines and their reasons."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from statistics import fmean

from sims.scorecard.clusters import belongs_in
from sims.scorecard.figures import TOLERANCES, loss, significant_loss
from sims.scorecard.reasons import Reason, Subject
from sims.scorecard.scores import Scores, cluster_of


@dataclass(frozen=True)
class Difference:
    """A significant change in the mean of a figure."""

    subject: Subject
    old: float
    new: float
    reason: Reason | None

    @property
    def is_worse(self) -> bool:
        return loss(self.subject.figure, self.old, self.new) > 0

    @property
    def fails(self) -> bool:
        return self.is_worse and (
            self.reason is None or loss(self.subject.figure, self.reason.ceiling, self.new) > 0
        )


def find_differences(
    scores: Scores, baselines: Mapping[str, Scores], reasons: Mapping[Subject, Reason]
) -> Iterator[Difference]:
    """Yield the differences in the rows that both sides have."""
    for release, baseline in baselines.items():
        for row in (row for row in scores if row in baseline):
            for figure in TOLERANCES:
                old, new = baseline[row][figure], scores[row][figure]
                if significant_loss(figure, old, new):
                    subject = Subject(release, row, figure)
                    yield Difference(subject, fmean(old), fmean(new), reasons.get(subject))


def find_missing_rows(scores: Scores, baselines: Mapping[str, Scores]) -> Iterator[str]:
    """Yield a message for each row of the run's clusters that only one side has."""
    clusters = set(map(cluster_of, scores))
    for release, baseline in baselines.items():
        for row in sorted(scores.keys() ^ baseline.keys()):
            if cluster_of(row) in clusters and belongs_in(cluster_of(row), release):
                side = "the baseline" if row in scores else "this run"
                yield f"cannot compare {row!r} with {release}: {side} lacks it; record that cluster again"
