"""The result of a measure, and the arithmetic on intervals that the measures share."""

from collections.abc import Iterable
from math import inf
from typing import NamedTuple

Interval = tuple[float, float]


class Reading(NamedTuple):
    measure: str
    value: float
    bound: float
    detail: object = ""

    @property
    def ratio(self) -> float:
        """The used fraction of the bound. Above 1, the bound is broken."""
        return self.value / self.bound if self.bound else inf if self.value else 0.0

    def __str__(self) -> str:
        return f"{self.measure}: {self.value:.4g} exceeds {self.bound:.4g} ({self.detail})"


def without(began: float, ended: float, holes: Iterable[Interval]) -> list[Interval]:
    """Return the parts of an interval that lie outside the holes."""
    parts = []
    for start, end in sorted(holes):
        if start < end:
            parts.append((began, min(start, ended)))
            began = max(began, end)
    return [(start, end) for start, end in [*parts, (began, ended)] if start < end]


def longest(intervals: Iterable[Interval]) -> float:
    return max((end - start for start, end in intervals), default=0)


def total(intervals: Iterable[Interval]) -> float:
    return sum(end - start for start, end in intervals)
