"""Decides from the calls of one job's function whether that job has ever worked.

Most jobs run until they are cancelled, so a call that is cut short proves nothing by itself: it may have
been about to raise. It counts as work only if it has outlasted every call that raised.
"""

from math import inf

from gossipgroups.jobs.runtime.calls import Grant

MIN_FAILURES = 2
"""A single exception is what retries are for."""
ROUNDING = 0.01
"""Seconds by which two calls that do the same can differ."""
MAX_SPREAD = 1.0
"""Seconds by which the calls of a job can differ if all fail for one reason."""


class JobEvidence:
    """The calls of one job, in all processes and for all of its shards, keys or ticks."""

    def __init__(self) -> None:
        self.has_started = False
        """Whether it has had an owner. With named keys, its function may have had nothing to do."""
        self.has_completed = False
        """Whether a call has returned, or has passed its exception to the program."""
        self.failures = 0
        """The number of exceptions that a retry has hidden, except those that a fault may have caused."""
        self.first_error: BaseException | None = None
        self.first_called_at = self.first_failed_at = inf
        self._longest_failure = self._longest_other = 0.0
        self._shortest_failure = inf
        self._open_calls: dict[Grant, float] = {}
        """When each call began that has not ended."""

    @property
    def is_running(self) -> bool:
        """Whether a call is under way."""
        return bool(self._open_calls)

    @property
    def has_failed_alike(self) -> bool:
        """Whether all exceptions came at about the same point. Those that faults cause come at any time."""
        return self._longest_failure - self._shortest_failure <= MAX_SPREAD

    def called(self, grant: Grant, now: float) -> None:
        """Record a call of the function."""
        self._open_calls[grant] = now
        self.first_called_at = min(self.first_called_at, now)

    def raised(self, grant: Grant, error: BaseException, now: float, last_fault_at: float) -> None:
        """Record an exception that a retry hides from the program. Then call `ended`."""
        if grant not in self._open_calls or self._open_calls[grant] < last_fault_at:
            return
        self.failures += 1
        seconds = now - self._open_calls.pop(grant)
        self._shortest_failure = min(self._shortest_failure, seconds)
        self._longest_failure = max(self._longest_failure, seconds)
        if self.first_error is None:
            self.first_error, self.first_failed_at = error, now

    def ended(self, grant: Grant, now: float) -> None:
        """Record the end of a call, for any reason."""
        self._longest_other = max(self._longest_other, now - self._open_calls.pop(grant, now))

    def excuse_failures(self) -> None:
        """Forget the exceptions so far, and the calls that raised them."""
        if self.failures:
            self.failures, self.first_error = 0, None
            self.first_called_at = self.first_failed_at = inf

    def has_only_raised(self, now: float) -> bool:
        """Return whether some call has raised, and none has done better."""
        if self.has_completed or not self.failures:
            return False
        running = (now - called_at for called_at in self._open_calls.values())
        return max([self._longest_other, *running]) <= self._longest_failure + ROUNDING
