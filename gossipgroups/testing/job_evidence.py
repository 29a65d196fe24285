"""Decides from the calls of one job's function whether that job has ever worked.

Most jobs run until they are cancelled, so a call that is cut short proves nothing by itself: it may have
been about to raise. It counts as work only if it has outlasted every call that raised.
"""

from collections.abc import Hashable
from math import inf

MIN_FAILURES = 2
"""A single exception is what retries are for."""
ROUNDING = 0.01
"""Seconds by which two calls that do the same can differ."""


class JobEvidence:
    """The calls of one job. A `run` identifies one shard in one process, and `key` a named key in it."""

    def __init__(self) -> None:
        self.has_started = False
        """Whether it has had an owner. With named keys, its function may have had nothing to do."""
        self.has_completed = False
        """Whether a call has returned, or has passed its exception to the program."""
        self.failures = 0
        """The number of exceptions that a retry has hidden, except those that a fault may have caused."""
        self.first_error: BaseException | None = None
        self.first_failed_at = inf
        self._longest_failure = self._longest_cut_short = 0.0
        self._open_calls: dict[Hashable, dict[str | None, float]] = {}
        """When each call began that has not ended."""

    @property
    def is_running(self) -> bool:
        """Whether a call is under way."""
        return any(self._open_calls.values())

    def called(self, run: Hashable, key: str | None, now: float) -> None:
        """Record a call of the function."""
        calls = self._open_calls.setdefault(run, {})
        if key in calls:  # the key was removed, and added again
            self._cut_short(now - calls[key])
        calls[key] = now

    def raised(
        self, run: Hashable, key: str | None, error: BaseException, now: float, last_fault_at: float
    ) -> None:
        """Record an exception that a retry hides from the program."""
        if (called_at := self._open_calls.get(run, {}).pop(key, None)) is None:
            return
        if called_at < last_fault_at:
            self._cut_short(now - called_at)
            return
        self.failures += 1
        self._longest_failure = max(self._longest_failure, now - called_at)
        if self.first_error is None:
            self.first_error, self.first_failed_at = error, now

    def interrupted(self, run: Hashable, now: float) -> None:
        """Record that a run has ended, with all of its calls."""
        for called_at in self._open_calls.pop(run, {}).values():
            self._cut_short(now - called_at)

    def has_only_raised(self, now: float) -> bool:
        """Return whether some call has raised, and none has done better."""
        if self.has_completed or not self.failures:
            return False
        running = (now - called_at for calls in self._open_calls.values() for called_at in calls.values())
        return max([self._longest_cut_short, *running]) <= self._longest_failure + ROUNDING

    def _cut_short(self, seconds: float) -> None:
        self._longest_cut_short = max(self._longest_cut_short, seconds)
