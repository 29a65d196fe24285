"""Decides whether two samples of a figure differ by more than noise."""

from __future__ import annotations

from collections.abc import Sequence
from math import sqrt
from statistics import fmean, variance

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
"""The relative and the absolute part of the change that each figure tolerates."""


def loss(figure: str, old: float, new: float) -> float:
    """Return by how much `new` is worse than `old`."""
    return old - new if figure == "converged" else new - old


def significant_loss(figure: str, old: Sequence[float], new: Sequence[float]) -> float:
    """Return the loss of the mean, which is negative for a gain, or 0 within the tolerance or the noise."""
    relative, absolute = TOLERANCES[figure]
    change = loss(figure, fmean(old), fmean(new))
    tolerance = relative * min(fmean(old), fmean(new)) + absolute
    if figure in ("errors", "doubled") and not any(old):
        return change  # a wrong result is no noise, however rare
    if abs(change) <= tolerance:
        return 0.0
    # A fault that varies between seeds would otherwise hide in its own variance.
    if all(loss(figure, before, after) > tolerance for before in old for after in new):
        return change
    # The few seeds of one round can agree by chance, so assume at least the baseline's variance.
    error = sqrt(variance(old) / len(old) + max(variance(old), variance(new)) / len(new))
    return change if abs(change) > STANDARD_ERRORS * error else 0.0
