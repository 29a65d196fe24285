"""Decides whether a series of samples is larger in the last third of a run than in the middle third.

The first third is ignored as warm-up. Both the median and the peak are compared: a leak raises both,
while a collection that is not cleared after a burst raises the peak first.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from statistics import median

from gossipgroups.formatting.tables import Cell
from sims.tables import Table

MIN_SAMPLES = 9
"""Minimum number of samples, which gives three for each third of the run."""


@dataclass(frozen=True, slots=True)
class Tolerance:
    """Allowed growth of the median and the peak: a fraction of the earlier value plus an absolute slack."""

    share: float
    slack: float
    peak_share: float
    peak_slack: float
    bound: float | None = None
    """The capacity of a bounded collection. If set, it is the only limit checked."""


@dataclass(frozen=True, slots=True)
class Verdict:
    """The medians and peaks of the middle and last thirds of a series."""

    name: str
    middle: float
    last: float
    middle_peak: float
    last_peak: float
    tolerance: Tolerance

    @property
    def grew(self) -> bool:
        """Whether the growth exceeds the tolerance."""
        allowed = self.tolerance
        if allowed.bound is not None:
            return self.last_peak > allowed.bound
        return (
            self.last > self.middle * (1 + allowed.share) + allowed.slack
            or self.last_peak > self.middle_peak * (1 + allowed.peak_share) + allowed.peak_slack
        )

    @property
    def complaint(self) -> str:
        """A message that describes the growth."""
        return (
            f"{self.name} grew: median {self.middle:,.4g}, then {self.last:,.4g}; "
            f"peak {self.middle_peak:,.4g}, then {self.last_peak:,.4g}"
        )


def judge(name: str, samples: Sequence[float], tolerance: Tolerance) -> Verdict:
    """Check evenly spaced samples for growth. Raises `ValueError` if there are fewer than `MIN_SAMPLES`."""
    if len(samples) < MIN_SAMPLES:
        raise ValueError(f"{name}: need at least {MIN_SAMPLES} samples, got {len(samples)}")
    third = len(samples) // 3
    middle, last = samples[third : 2 * third], samples[-third:]
    return Verdict(name, median(middle), median(last), max(middle), max(last), tolerance)


def series_of(samples: Sequence[Mapping[str, float]]) -> dict[str, list[float]]:
    """Transpose samples into one series per name, using 0 for missing values."""
    names = dict.fromkeys(name for sample in samples for name in sample)
    return {name: [sample.get(name, 0.0) for sample in samples] for name in names}


def table(title: str, verdicts: Iterable[Verdict], note: str) -> Table:
    """Tabulate the growth of each series, omitting those that stayed at 0."""
    rows: list[tuple[Cell, ...]] = [
        (
            verdict.name,
            verdict.middle,
            verdict.last,
            verdict.middle_peak,
            verdict.last_peak,
            "grew" if verdict.grew else "no",
        )
        for verdict in verdicts
        if verdict.grew or verdict.middle_peak or verdict.last_peak
    ]
    head = (
        "what",
        "median, middle third",
        "median, last third",
        "peak, middle third",
        "peak, last third",
        "grew",
    )
    return Table(title, head, tuple(rows), note)
