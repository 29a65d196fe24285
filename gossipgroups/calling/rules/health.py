"""Passive outlier detection: decides from the outcomes of calls whether to avoid a member.

A broken member replies at once, so it looks idle, and would attract most calls. But a request can fail on
any member, so a failure counts only as far as the other members do better.

The measure is a cumulative sum (Page's CUSUM) of the evidence that a member fails half of the calls that the
others would answer. Its unit is the *strike*: one failure, where the others almost never fail. Sans-I/O;
times are in seconds.

The constants below have these effects:

- One strike pauses a member for 1 s, two for 4 s, and three for 16 s. A stream succeeds with its first data.
- A pause of n seconds also lasts until n calls have gone elsewhere, but for at most 10 n seconds. Otherwise
  it would be useless where calls come once a minute.
- A single timeout causes no pause if its member has answered other calls in the meantime.
- Cancellations move keys only after calls with five different keys, during each of which only other members
  answered. A user who presses "stop" must not lose a conversation.
- A busy caller's own delay excuses a failure, but not a further one in a row while another member keeps
  answering in time. The delay is the same for both, so it does not explain the difference.
- If all members fail, or the only one does, nobody is avoided. Each is reported after three failures in a
  row, or later if the group often fails anyway.
- A member is reported once for each fault, and at most once a minute. The fault is over when successes have
  taken its strikes away, which needs up to 17 of them.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from math import inf, log, sqrt
from typing import NamedTuple

RARE = 0.01
"""A lower rate of failures counts as this one."""
MEMORY = 20
"""A member's usual rate of failures covers about this many successes."""
MAX_STREAK = 3.0
"""Only this many failures in a row count towards the usual rate, so that an outage hardly changes it."""
MANY_STRIKES = 2.5
"""Three failures in a row reach this. The member is then reported, and may lose its keys."""
MAX_STRIKES = 3.5
"""More would not lengthen the pause, and would only burden a member after its recovery."""
MIN_STRIKES = 0.5
"""Fewer cause no pause."""
MAX_CREDIT = 1.0
"""Successes can offset this many strikes of older calls that fail later, such as by a timeout."""
CANCELLATION_WEIGHT = 0.5
"""The share of an outage that a cancellation counts as. It may be a user's stop, or a caller's time limit."""
PAUSE_FACTOR, MAX_PAUSE = 4.0, 30.0
"""The first strike pauses for a second, which outlasts the delay before an SDK's retry. Each further strike
multiplies that, because each failed probe is a caller's request."""
MAX_STRETCH = 10
"""Where calls are rare, a pause lasts for a number of calls instead, but at most this many times as long."""
TOGETHER = 0.25
"""Open calls that fail within this time count once, because one event, such as a reset, fails them all."""
CONCURRENT = 5.0
"""Another member's failure shows a shared fault for this long, or until this member has failed twice.
If older failures counted, a key could stay on the only member that is still broken."""
PUNCTUAL_ANSWERS = 10
"""After the caller's delay has spoilt a call to a member, that member needs this many answers in a row to
show that the delay is harmless. Fewer may be luck, where the delay spoils calls at random."""
WARNING_INTERVAL = 60.0
MAX_REASON = 300
"""Characters of an exception's message that are shown."""
MAX_CANCELLED_KEYS = 64
"""More would add no strike, and would accumulate for as long as a member hangs."""


class Failure(NamedTuple):
    """Why a call failed."""

    reason: str
    is_outage: bool
    """Whether the member was unavailable. Any other failure may be the fault of the request."""


CANCELLED = Failure("the caller gave up before the reply", is_outage=False)
"""A caller with a time limit of its own cancels every call to a member that hangs."""
CANCELLED_EARLY = Failure("the caller was busy, and gave up before the reply", is_outage=False)
"""It moves no key. The member may be sound, and only lack the open connection that the others have. Even
a healthy member needs about 15 turns of the caller's loop to connect and reply."""


@dataclass(eq=False, slots=True)
class Attempt:
    """What the health of a member depends on in one call."""

    started: float
    key: bytes | None = None
    answered_at: float = inf
    """When it counted in its member's favour. It can still fail afterwards."""

    @property
    def has_answered(self) -> bool:
        """Whether the member has begun a successful reply."""
        return self.answered_at < inf


class Circumstances(NamedTuple):
    """What else happened around a failure."""

    has_answered_since: bool
    """Whether the member has answered since the failed call began."""
    have_others_answered_since: bool
    may_be_shared: bool
    """False if no other member has failed lately. One that gets no calls may have recovered unnoticed."""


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


def _evidence_of_failure(usual_rate: float) -> float:
    """Return the log-likelihood ratio of one failure: how much likelier it is from a faulty member."""
    rate = max(RARE, usual_rate)
    faulty_rate = rate + (1 - rate) / 2
    return log(faulty_rate / rate)


_STRIKE = _evidence_of_failure(RARE)
CREDIT = log(2) / _STRIKE
"""The strikes that a success takes away, about a sixth. A faulty member has half as many successes."""


@dataclass(eq=False, slots=True)
class Record:
    """One member's record of one kind of failure."""

    strikes: float = 0.0
    """A negative number is credit."""
    streak: float = 0.0
    """The failures since the last success."""
    successes: float = 0.0
    failures: float = 0.0
    """Both counts fade with each success, and give the usual rate of failures. They omit the `streak`."""

    @property
    def is_failing_persistently(self) -> bool:
        """Whether its latest call has failed, and that was no single event."""
        return self.streak >= MAX_STREAK or (self.streak > 0 and self.strikes >= MANY_STRIKES)

    def add_success(self) -> None:
        """Count a success."""
        kept = 1 - 1 / MEMORY
        self.successes = kept * self.successes + 1
        self.failures = kept * self.failures + min(self.streak, MAX_STREAK)
        self.streak = 0.0
        self.add_credit()

    def add_credit(self) -> None:
        """Take away the strikes that a success is worth."""
        self.strikes = max(self.strikes - CREDIT, -MAX_CREDIT)

    def add_failure(self, share: float, others: Sequence[Record], circumstances: Circumstances) -> float:
        """Count a failure, or a share of one. Return the evidence that something is wrong, in strikes."""
        self.streak += share
        if circumstances.may_be_shared and all(other.streak for other in others):
            # It is no worse than the others, but all of them may be worse than they were.
            self.strikes = 0.0
            return self.streak * _weight_beside([self, *others], further_failures=0.0)
        if not circumstances.has_answered_since:
            # Earlier successes say nothing about a fault that has just begun.
            self.strikes = max(self.strikes, 0.0)
        # A second faulty member must not make this one look normal.
        witnesses = [other for other in others if not other.is_failing_persistently]
        streaks = sum(witness.streak for witness in witnesses)
        self.strikes = min(self.strikes + share * _weight_beside(witnesses, streaks), MAX_STRIKES)
        return self.strikes


def _weight_beside(records: Sequence[Record], further_failures: float) -> float:
    """Return the strikes that one failure is worth, given the usual rate of failures in these records."""
    successes = sum(record.successes for record in records)
    if not successes:
        return 1.0
    failures = sum(record.failures for record in records) + further_failures
    failures += sqrt(failures)  # one standard deviation, because a small sample may have been lucky
    return _evidence_of_failure(failures / (successes + failures)) / _STRIKE


@dataclass(eq=False, slots=True)
class Health:
    """One client's circuit breaker for one member.

    Its strikes set a pause, in which other members are preferred. A success ends the pause.
    """

    failures: Record = field(default_factory=Record)
    outages: Record = field(default_factory=Record)
    """A separate record, or the application's own errors would hide the outages."""
    cancelled_keys: set[bytes | None] = field(default_factory=set)
    """The keys of the calls that were cancelled since the last success."""
    answered_at: float = -inf
    failed_at: float = -inf
    failed_call_started: float = -inf
    silent_since: float = inf
    """The time of the first failure since its latest answer that the caller's delay may have caused."""
    punctual_answers: float = inf
    """Its answers since the latest such failure."""
    pause: float = 0.0
    paused_at: float = -inf
    is_reported: bool = False
    reported_at: float = -inf

    @property
    def is_down(self) -> bool:
        """Whether it is persistently unavailable. Only then do its keys move during a pause."""
        return self.pause > 0 and self.outages.strikes >= MANY_STRIKES

    def is_avoided(self, now: float, calls_elsewhere: int) -> bool:
        """Return whether the pause lasts, given how many calls have begun since this member's latest."""
        are_calls_rare = calls_elsewhere < self.pause
        seconds = MAX_STRETCH * self.pause if are_calls_rare else self.pause
        return now < self.paused_at + seconds

    def end_pause(self) -> None:
        """Let calls try the member at once. Its strikes remain, in case it fails again."""
        self.pause = 0.0

    def record_start(self, now: float) -> None:
        """Note that a call begins."""
        if self.is_down:  # a probe may hang, so the next one waits
            self.paused_at = now

    def record_success(self, attempt: Attempt, now: float) -> bool:
        """Note a call that succeeded. Return whether the member has recovered from a reported fault."""
        self.failures.add_success()
        self.outages.add_success()
        self.answered_at = attempt.answered_at = now
        self.cancelled_keys.clear()
        self.silent_since = inf
        self.punctual_answers += 1
        # A member that is too slow for its keys still answers some of its backlog, just in time. Those
        # answers take strikes away, but do not show that it has recovered.
        is_from_backlog = self.failed_call_started < attempt.started < self.failed_at
        if not (self.is_down and is_from_backlog):
            self.pause = 0.0
        # One success is no recovery, because a member may fail only some of its calls.
        strikes = max(self.failures.strikes, self.outages.strikes)
        has_recovered = self.is_reported and strikes <= MIN_STRIKES
        if has_recovered:
            self.is_reported = False
        return has_recovered

    def record_completion(self, attempt: Attempt) -> None:
        """Note that a call has ended without a failure.

        A member that is merely full refuses new calls like one that is down. But it goes on serving its
        streams, and has room again when they end. A stream that has outlasted a failure therefore counts as a
        second success, against the outages alone, so that the member gets its keys back sooner.
        """
        has_outlasted_a_failure = attempt.answered_at < self.failed_at
        if has_outlasted_a_failure:
            self.outages.add_credit()

    def record_delay(self, attempt: Attempt, now: float, others: Sequence[Health]) -> bool:
        """Note a failure that the caller's own delay may have caused. Return whether that excuses it."""
        self.silent_since = min(self.silent_since, now)
        self.punctual_answers = 0
        is_first_event = attempt.started < self.silent_since  # one stall spoils all open calls
        return is_first_event or not any(
            other.answered_at > self.silent_since and other.punctual_answers >= PUNCTUAL_ANSWERS
            for other in others
        )

    def record_failure(
        self, failure: Failure, attempt: Attempt, now: float, others: Sequence[Health]
    ) -> bool:
        """Note a call that failed, and that the `others` could have had. Return whether to warn."""
        is_same_event = attempt.started < self.failed_at and now < self.failed_at + TOGETHER
        evidence = 0.0
        if not is_same_event:
            evidence = self._count(failure, attempt.key, others, self._circumstances(attempt, now, others))
            self.failed_call_started, self.failed_at = attempt.started, now
        strikes = max(self.failures.strikes, self.outages.strikes if failure.is_outage else 0.0)
        self.pause = min(PAUSE_FACTOR ** (strikes - 1), MAX_PAUSE) if strikes > MIN_STRIKES else 0.0
        self.paused_at = now
        if evidence < MANY_STRIKES or self.is_reported or now < self.reported_at + WARNING_INTERVAL:
            return False
        self.is_reported, self.reported_at = True, now
        return True

    def _circumstances(self, attempt: Attempt, now: float, others: Sequence[Health]) -> Circumstances:
        lately = min(now - CONCURRENT, self.failed_at)
        return Circumstances(
            has_answered_since=attempt.started < self.answered_at,
            have_others_answered_since=any(attempt.started < other.answered_at for other in others),
            may_be_shared=not others or any(other.failed_at >= lately for other in others),
        )

    def _count(
        self, failure: Failure, key: bytes | None, others: Sequence[Health], circumstances: Circumstances
    ) -> float:
        """Add a failure to the records, and return the stronger evidence."""
        evidence = self.failures.add_failure(1.0, [other.failures for other in others], circumstances)
        if failure.is_outage:
            share = 1.0
        elif failure is CANCELLED and self._suggests_hang(key, circumstances):
            share = CANCELLATION_WEIGHT
            self.cancelled_keys.add(key)
        else:
            return evidence
        return max(
            evidence, self.outages.add_failure(share, [other.outages for other in others], circumstances)
        )

    def _suggests_hang(self, key: bytes | None, circumstances: Circumstances) -> bool:
        """A member that hangs fails every key. One user who presses "stop" again and again has only one."""
        was_alone_in_silence = (
            circumstances.have_others_answered_since and not circumstances.has_answered_since
        )
        is_new_key = key not in self.cancelled_keys and len(self.cancelled_keys) < MAX_CANCELLED_KEYS
        return was_alone_in_silence and is_new_key
