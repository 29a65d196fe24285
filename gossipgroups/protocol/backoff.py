"""Bounded exponential backoff."""

from math import log


def backoff(retries: int, *, initial: float, maximum: float, factor: float = 2.0) -> float:
    """Return `min(initial * factor**retries, maximum)` for any number of retries.

    Evaluating that formula directly raises `OverflowError` after a few hundred retries, which a permanent
    fault reaches within hours. `initial` and `maximum` must be positive, and `factor` greater than 1.
    """
    if retries > log(maximum / initial, factor) + 1:
        return maximum
    return min(initial * factor**retries, maximum)
