"""A token bucket rate limiter, which allows at most `burst + rate * t` tokens in any t seconds."""

from math import inf, nextafter

_ROUNDING = 1e-6
"""Tolerance for rounding errors, so that the tokens are available at the time that `ready_at` returns."""


class TokenBucket:
    """A token bucket. The caller supplies the time, in seconds."""

    __slots__ = ("_at", "_tokens", "burst", "rate")

    def __init__(self, rate: float, burst: float) -> None:
        self.rate: float = rate
        self.burst: float = burst
        self._tokens = burst
        self._at = 0.0

    def spend(self, amount: float, now: float) -> bool:
        """Consume `amount` tokens if they are available, and return whether they were."""
        self._refill(now)
        if self._tokens < amount - _ROUNDING:
            return False
        self._tokens -= amount
        return True

    def has(self, amount: float, now: float) -> bool:
        """Return whether `amount` tokens are available."""
        if self._tokens < amount - _ROUNDING:
            self._refill(now)
        return self._tokens >= amount - _ROUNDING

    def ready_at(self, amount: float, now: float) -> float:
        """Return the time at which `amount` tokens will be available."""
        self._refill(now)
        if self._tokens >= amount - _ROUNDING:
            return now
        ready = now + (amount - self._tokens) / self.rate
        # Float times get coarser with uptime, until rounding down loses more tokens than `_ROUNDING`.
        if self._tokens + (ready - now) * self.rate < amount - _ROUNDING:
            return nextafter(ready, inf)
        return ready

    def _refill(self, now: float) -> None:
        if now > self._at:
            self._tokens = min(self.burst, self._tokens + (now - self._at) * self.rate)
            self._at = now
