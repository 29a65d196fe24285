"""Passive outlier detection: decides from the outcomes of calls whether to avoid a member.

A broken member replies at once, so it looks idle, and would attract most calls. Sans-I/O; times are in
seconds.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from math import inf
from statistics import median_low
from typing import NamedTuple

FIRST_PAUSE, MAX_PAUSE = 1.0, 30.0
"""For how long a member is avoided. The first pause outlasts the delay before an SDK's retry."""
PAUSE_FACTOR = 4
"""Each failed probe is a caller's request, so the pause grows quickly."""
PERSISTENT_FAILURES = 3
"""After this many failures in a row, a member is reported, and may lose its keys."""
MAX_COINCIDENCE = 0.001
"""Failures are the member's fault if the others would fail as often in a row with at most this chance."""
SMOOTHING = 0.1
"""The weight of the latest call in an error rate."""
WARNING_INTERVAL = 60.0
MAX_REASON = 300
"""Characters of an exception's message that are shown."""


class Failure(NamedTuple):
    """Why a call failed."""

    reason: str
    is_outage: bool
    """Whether the member was unavailable. Any other failure may be the fault of the request."""


def describe_error(error: BaseException) -> str:
    """Return an exception's class and message as one short line."""
    try:
        text = " ".join(str(error)[:MAX_REASON].split()).rstrip(".")
    except Exception:  # the application's `__str__` must not replace its error
        text = ""
    return f"{type(error).__name__}: {text}" if text else type(error).__name__


def failure_of_status(status: object) -> Failure | None:
    """Return the failure that an HTTP status shows, if any."""
    if isinstance(status, int) and (status >= 500 or status == 429):
        return Failure(f"status {status}", is_outage=status in (502, 503, 504))
    return None


@dataclass(eq=False, slots=True)
class Health:
    """One client's circuit breaker for one member.

    A failure starts a pause, in which other members are preferred. After the pause, one call is a probe, and
    starts a longer pause. Any success ends the pause.
    """

    failures: int = 0
    """The failures since the last success."""
    failed_at: float = -inf
    error_rate: float | None = None
    """The moving average of failures per call, or `None` before the first outcome."""
    pause: float = 0.0
    avoided_until: float = -inf
    is_down: bool = False
    """Whether it is persistently unavailable. Only then do its keys move during a pause."""
    is_reported: bool = False
    reported_at: float = -inf

    def record_start(self, now: float) -> None:
        """Note that a call begins."""
        is_probe = self.pause > 0 and now >= self.avoided_until
        if is_probe:
            self._start_pause(PAUSE_FACTOR * self.pause, now)

    def record_success(self) -> bool:
        """Note a call that succeeded. Return whether the member has recovered from a reported fault."""
        was_reported = self.is_reported
        self.failures, self.is_reported = 0, False
        self._end_pause()
        self._update_error_rate(0.0)
        return was_reported

    def record_failure(self, failure: Failure, started: float, now: float, peers: Iterable[Health]) -> bool:
        """Note a call that failed. Return whether to warn about the member."""
        # Calls that were open together count once, because one event, such as a reset, fails them all.
        if self.failures == 0 or started >= self.failed_at:
            self.failures += 1
            self.failed_at = now
            self._update_error_rate(1.0)
        if not failure.is_outage and self._may_be_coincidence(peers):
            self._end_pause()  # it may have been the first to meet such a request
            return False
        if self.pause == 0:
            # A probe of a member that hangs is as slow as this call was, so such probes must be rarer.
            self._start_pause(max(FIRST_PAUSE, now - started), now)
        if self.failures < PERSISTENT_FAILURES:
            return False
        self.is_down = self.is_down or failure.is_outage
        if self.is_reported or now < self.reported_at + WARNING_INTERVAL:
            return False
        self.is_reported, self.reported_at = True, now
        return True

    def _may_be_coincidence(self, peers: Iterable[Health]) -> bool:
        """Errors that every member returns, such as "not found", must not starve a healthy one."""
        rates = [peer.error_rate for peer in peers if peer is not self and peer.error_rate is not None]
        return bool(rates) and median_low(rates) ** self.failures > MAX_COINCIDENCE

    def _start_pause(self, seconds: float, now: float) -> None:
        self.pause = min(seconds, MAX_PAUSE)
        self.avoided_until = now + self.pause

    def _end_pause(self) -> None:
        self.pause, self.avoided_until, self.is_down = 0.0, -inf, False

    def _update_error_rate(self, outcome: float) -> None:
        self.error_rate = (1 - SMOOTHING) * (self.error_rate or 0.0) + SMOOTHING * outcome
