"""The quantile that all experiments and benchmarks report."""

from collections.abc import Iterable


def quantile(values: Iterable[float], fraction: float) -> float | None:
    """Return the nearest-rank quantile, or `None` if there are no values."""
    ordered = sorted(values)
    return ordered[int(fraction * (len(ordered) - 1) + 0.5)] if ordered else None
