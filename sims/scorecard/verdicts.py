"""Compares a run with the baselines and their reasons."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from statistics import fmean

from sims.scorecard.clusters import LATER_KINDS
from sims.scorecard.figures import FIGURES, QUANTILES, is_small_step, loss, significant_loss, summarise
from sims.scorecard.reasons import Reason, Subject
from sims.scorecard.scores import Scores, cluster_of


@dataclass(frozen=True)
class Difference:
    """A significant change in a figure."""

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
    """Yield the differences that exceed their tolerance."""
    for subject, old, new in _pair_samples(scores, baselines):
        if significant_loss(subject.figure, old, new):
            reason = _find_reason(subject, baselines[subject.release][subject.row], reasons)
            yield Difference(subject, summarise(subject.figure, old), summarise(subject.figure, new), reason)


def find_small_steps(scores: Scores, baselines: Mapping[str, Scores]) -> Iterator[Difference]:
    """Yield the losses that are significant, but within their tolerance. They need no reason."""
    for subject, old, new in _pair_samples(scores, baselines):
        if is_small_step(subject.figure, old, new):
            yield Difference(subject, summarise(subject.figure, old), summarise(subject.figure, new), None)


def find_missing_rows(scores: Scores, baselines: Mapping[str, Scores]) -> Iterator[str]:
    """Yield a message for each row of the run's clusters that only one side has."""
    for release, baseline in baselines.items():
        clusters = set(map(cluster_of, scores)) - find_newer_clusters(scores, baseline).keys()
        for row in sorted(scores.keys() ^ baseline.keys()):
            if cluster_of(row) in clusters:
                side = "the baseline" if row in scores else "this run"
                yield f"cannot compare {row!r} with {release}: {side} lacks it; record that cluster again"


def find_newer_clusters(scores: Scores, baseline: Scores) -> dict[str, str]:
    """Return the clusters to skip, each with its kind, because the baseline was saved before that existed."""
    played, saved = set(map(cluster_of, scores)), set(map(cluster_of, baseline))
    if saved.isdisjoint(played):
        return {}  # nothing would be compared
    lacking = {kind: clusters for kind, clusters in LATER_KINDS.items() if saved.isdisjoint(clusters)}
    return {name: kind for kind, clusters in lacking.items() for name in clusters if name in played}


def _pair_samples(
    scores: Scores, baselines: Mapping[str, Scores]
) -> Iterator[tuple[Subject, list[float], list[float]]]:
    """Yield the old and the new values of each figure that both sides have."""
    for release, baseline in baselines.items():
        for row in (row for row in scores if row in baseline):
            old, new = baseline[row], scores[row]
            for figure in (figure for figure in FIGURES if figure in old and figure in new):
                if not (_repeats_median(figure, old) and _repeats_median(figure, new)):
                    yield Subject(release, row, figure), old[figure], new[figure]


def _repeats_median(figure: str, figures: Mapping[str, list[float]]) -> bool:
    """Return whether a figure is a p90 that equals its median, as it does if each play makes one call."""
    return figure.endswith("_p90") and figures[figure] == figures.get(f"{QUANTILES[figure]}_median")


def _find_reason(
    subject: Subject, old: Mapping[str, list[float]], reasons: Mapping[Subject, Reason]
) -> Reason | None:
    """Return a figure's own reason. A quantile without one may grow by the same factor as its latency."""
    if subject in reasons or subject.figure not in QUANTILES:
        return reasons.get(subject)
    latency = QUANTILES[subject.figure]
    reason = reasons.get(subject._replace(figure=latency))
    if reason is None or not any(old[latency]):
        return reason
    factor = reason.ceiling / fmean(old[latency])
    return reason._replace(ceiling=factor * summarise(subject.figure, old[subject.figure]))
