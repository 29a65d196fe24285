"""Decides whether two samples of a figure differ by more than noise. A sample has one value per play."""

from collections.abc import Sequence
from math import fsum, sqrt
from statistics import fmean, median

from sims.scorecard.shift import deviations

STANDARD_ERRORS = 4
TOLERANCES = {
    "return": (0.15, 0.005),
    "callback": (0.15, 0.005),
    "converged": (0.0, 0.01),
    "failed": (0.1, 0.0),
    "warnings": (0.1, 0.0),
    "errors": (0.1, 0.0),
    "idle": (0.15, 0.01),
    "doubled": (0.15, 0.01),
    "datagrams": (0.1, 10),
    "bytes": (0.1, 2000),
}
"""The figures that are compared by their means, with the relative and the absolute part of each tolerance."""
WRONG_RESULTS = ("errors", "doubled")

LATENCIES = ("return", "callback", "idle")
"""The longest times of a play. Their means show rare stalls, but are too noisy to show a general slowdown."""
QUANTILES = {f"{latency}_{name}": latency for latency in LATENCIES for name in ("median", "p90")}
"""The figures that `shift.py` compares, each with its latency. Runs saved up to 0.8.0 lack them."""
QUANTILE_TOLERANCE = (0.2, 0.0002)
QUANTILE_DEVIATIONS = 3
"""Fewer than `STANDARD_ERRORS`, because that test's variance is exact instead of estimated."""

FIGURES = (*TOLERANCES, *QUANTILES)
SMALLEST_STEP = 0.02
"""The relative loss below which a figure counts as unchanged, however steady it is."""


def summarise(figure: str, values: Sequence[float]) -> float:
    """Return the value that stands for all plays."""
    return median(values) if figure in QUANTILES else fmean(values)


def loss(figure: str, old: float, new: float) -> float:
    """Return by how much `new` is worse than `old`."""
    return old - new if figure == "converged" else new - old


def significant_loss(figure: str, old: Sequence[float], new: Sequence[float]) -> float:
    """Return the loss, which is negative for a gain, or 0 within the tolerance or the noise."""
    before, after = summarise(figure, old), summarise(figure, new)
    change, tolerance = loss(figure, before, after), _tolerance(figure, before, after)
    if figure in WRONG_RESULTS and not any(old):
        return change  # a wrong result is no noise, however rare
    if abs(change) <= tolerance:
        return 0.0
    if figure in TOLERANCES and _is_always_worse(figure, old, new, tolerance):
        return change  # a fault that varies between plays would otherwise hide in its own variance
    return change if _exceeds_noise(figure, old, new) else 0.0


def is_small_step(figure: str, old: Sequence[float], new: Sequence[float]) -> bool:
    """Return whether `new` is worse by more than noise, but within the tolerance."""
    before, after = summarise(figure, old), summarise(figure, new)
    is_small = SMALLEST_STEP * before < loss(figure, before, after) <= _tolerance(figure, before, after)
    return is_small and _exceeds_noise(figure, old, new) and not significant_loss(figure, old, new)


def _tolerance(figure: str, old: float, new: float) -> float:
    relative, absolute = TOLERANCES.get(figure, QUANTILE_TOLERANCE)
    return relative * min(old, new) + absolute


def _is_always_worse(figure: str, old: Sequence[float], new: Sequence[float], tolerance: float) -> bool:
    return len(new) > 1 and all(loss(figure, before, after) > tolerance for before in old for after in new)


def _exceeds_noise(figure: str, old: Sequence[float], new: Sequence[float]) -> bool:
    if figure in QUANTILES:
        faster, slower = sorted((old, new), key=median)
        return deviations(faster, slower) > QUANTILE_DEVIATIONS
    # The few plays of one round can agree by chance, so assume at least the baseline's variance.
    error = sqrt(_variance(old) / len(old) + max(_variance(old), _variance(new)) / len(new))
    return abs(fmean(new) - fmean(old)) > STANDARD_ERRORS * error


def _variance(values: Sequence[float]) -> float:
    """Like `statistics.variance`, but 0 for a single value, and without its slow exact fractions."""
    mean = fmean(values)
    return fsum((value - mean) ** 2 for value in values) / max(1, len(values) - 1)
