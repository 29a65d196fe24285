"""A robust two-sample test of whether times have grown by a common factor.

Times often have two modes, because a timeout either expires or does not. How many plays fall into each is
chance, and that noise dominates a t-test and a rank test alike. This test compares the times within each
mode: a pair of similar times counts with the logarithm of its ratio, and any other with a fixed weight.

Each time gets a score, which is the sum of its pairs with all times of both samples. If the samples are
alike, the new times are a random draw from these scores, so the variance of their sum is known exactly.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from itertools import accumulate
from math import comb, log, sqrt

SIMILAR = log(2)
"""Times within a factor of two belong to one mode."""
DISTANT_WEIGHTS = (0.1, 1.0)
"""What any other pair counts. The small weight finds a loss within the modes, and the large one beyond."""
PRECISION = 0.0001
"""Seconds to which times are saved. Adding them gives 0 a logarithm."""
MIN_DRAWS = 500
"""If the times can be divided into the two samples in fewer ways, even the most extreme is too likely."""


def deviations(old: Sequence[float], new: Sequence[float]) -> float:
    """Return the higher standard score of the two weights."""
    return max(standard_score(old, new, weight) for weight in DISTANT_WEIGHTS)


def standard_score(old: Sequence[float], new: Sequence[float], distant_weight: float) -> float:
    """Return by how many standard deviations `new` is slower than `old`, or 0 for too few times."""
    count = len(old) + len(new)
    if comb(count, len(new)) < MIN_DRAWS or len({*old, *new}) == 1:
        return 0.0
    scores = _score_all([log(seconds + PRECISION) for seconds in (*old, *new)], distant_weight)
    variance = len(old) * len(new) / (count * (count - 1)) * sum(score**2 for score in scores)
    return sum(scores[len(old) :]) / sqrt(variance)


def _score_all(logarithms: Sequence[float], distant_weight: float) -> list[float]:
    """Return the scores. They add up to 0, because a pair counts for one value and against the other."""
    ordered = sorted(logarithms)
    sums = list(accumulate(ordered, initial=0.0))
    scores = []
    for value in logarithms:
        first, end = bisect_left(ordered, value - SIMILAR), bisect_right(ordered, value + SIMILAR)
        among_similar = (end - first) * value - (sums[end] - sums[first])
        much_faster, much_slower = first, len(ordered) - end
        scores.append(among_similar + distant_weight * (much_faster - much_slower))
    return scores
