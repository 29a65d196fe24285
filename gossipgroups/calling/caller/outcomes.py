"""Records how each call went: in its member's health, in the coordinator's counts, and in the log."""

from dataclasses import dataclass, field
from threading import RLock
from weakref import WeakKeyDictionary

from gossipgroups.calling.caller.roster import Roster
from gossipgroups.calling.caller.shortages import Shortage, ShortageLog
from gossipgroups.calling.log import logger
from gossipgroups.calling.rules.choice import Member, Need, Where
from gossipgroups.calling.rules.health import CANCELLED, CANCELLED_EARLY, Attempt, Failure
from gossipgroups.process.futures import Future
from gossipgroups.runtime.call_counts import Outcome
from gossipgroups.runtime.handle import NodeHandle

_shortage_logs: WeakKeyDictionary[NodeHandle, ShortageLog] = WeakKeyDictionary()
"""The clients of a node share one, because a shortage affects them all, and there may be one per request."""


@dataclass(eq=False, slots=True, kw_only=True)
class Call(Attempt):
    """One attempt to call a member."""

    member: Member
    where: Where | None
    is_patient: bool
    """Whether it cannot be repeated elsewhere, and so waits for a dead node that may still return."""
    lost: Future[None] = field(default_factory=Future)
    """Completes in the gossip loop if the member's node is dead, and the call no longer waits for it."""
    is_cut_off: bool = False
    """Whether a death has shut down its connection or caused its timeout. `lost` may complete later."""
    has_outcome: bool = False
    status: object = None
    """The HTTP status of its reply, if it has one."""


class Outcomes:
    """Gives each of a client's calls one outcome. Any thread but the gossip loop's may use it."""

    def __init__(self, roster: Roster) -> None:
        self._roster = roster
        self._lock = RLock()
        """Protects the health of all members."""

    def record_answer(self, call: Call, now: float) -> None:
        """Count a call in its member's favour, once, and unless it has failed."""
        if call.has_answered or call.has_outcome:
            return
        member = call.member
        with self._lock:
            has_recovered = member.health.record_success(call, now)
        if has_recovered:
            logger.info(
                "calls to member %(member_id)r of group %(group_id)r succeed again",
                member_id=member.name,
                group_id=self._roster.group,
            )

    def record_success(self, call: Call, now: float) -> None:
        """Count a call that has ended as a success, unless it has another outcome."""
        if not call.has_outcome:
            self.record_answer(call, now)
            with self._lock:
                call.member.health.record_completion(call)
            # A 4xx is usually the request's fault, but is also all that shows a port of another service.
            is_rejected = isinstance(call.status, int) and call.status >= 400
            self._count(call, "rejected" if is_rejected else "succeeded")

    def record_cancellation(self, call: Call, now: float, *, was_late: bool, is_early: bool = False) -> None:
        """Count a cancelled call against its member, unless that had begun to answer, or is excused.

        `was_late` says that the caller's delay may be the cause, and `is_early` that it left too little time
        even for a sound member.
        """
        if call.has_answered or call.has_outcome:
            return
        if was_late and self.record_delay(call, now):
            self.count_cancellation(call)
        else:
            self.record_failure(call, CANCELLED_EARLY if is_early else CANCELLED, now)

    def record_delay(self, call: Call, now: float) -> bool:
        """Note that the caller's delay may have failed a call. Return whether that excuses its member."""
        rivals = self._roster.rivals_of(call.member, call.where)
        with self._lock:
            return call.member.health.record_delay(call, now, rivals)

    def record_failure(self, call: Call, failure: Failure, now: float) -> None:
        """Count a call against its member, unless it has another outcome. This runs the call's `where`."""
        if call.has_outcome:
            return
        member = call.member
        self._count(call, _outcome_of(failure))
        rivals = self._roster.rivals_of(member, call.where)
        self._roster.note_time(now)
        with self._lock:
            should_warn = member.health.record_failure(failure, call, now, rivals)
        if should_warn:
            logger.warning(
                "calls to member %(member_id)r of group %(group_id)r at %(address)s keep failing: "
                "%(reason)s; %(effect)s; %(more)s",
                member_id=member.name,
                group_id=self._roster.group,
                address=member.address,
                reason=failure.reason,
                effect=self._describe_effect(call, now),
                more=_advice_for(call, failure),
            )

    def disregard(self, call: Call) -> None:
        """Leave a call out of its member's health and counts, because it failed on the caller's side."""
        call.has_outcome = True

    def report_shortage(self, shortage: Shortage) -> None:
        """Warn that the caller lacks a resource, unless a client of this coordinator did so recently."""
        _shortage_logs.setdefault(self._roster.handle, ShortageLog()).warn(shortage, self._roster.group)

    def count_cancellation(self, call: Call) -> None:
        """Count a cancelled call that says nothing about its member's health."""
        self._count(call, "cancelled")

    def count_no_member(self) -> None:
        """Count a call that fails because no member is suitable."""
        handle = self._roster.handle
        handle.call_counts.count_no_member(self._roster.group, handle.snapshot)

    def record_failed_connection(self, member: Member) -> None:
        """Show a member as unreachable, because no call ever meets that fault.

        This is no attempt. Reconnections can outnumber the calls, and would make a sound group look broken.
        """
        member.is_unreachable = True
        handle = self._roster.handle
        handle.call_counts.add_member(self._roster.group, member.name, handle.snapshot)

    def _describe_effect(self, call: Call, now: float) -> str:
        """Say what becomes of a failing member's calls. The rule that chooses members supplies the answer."""
        if self._roster.trusts(call.member, Need(call.where), now):
            return "it keeps its calls, because no member does better"
        if self._roster.trusts(call.member, Need(call.where, key=b"any"), now):
            return (
                "it is avoided until it recovers, but still gets the calls that name it, and keeps its keys "
                "unless it proves to be down"
            )
        return "it is avoided and loses its keys until it recovers, but still gets the calls that name it"

    def _count(self, call: Call, outcome: Outcome) -> None:
        call.has_outcome = True
        handle = self._roster.handle
        handle.call_counts.count_attempt(self._roster.group, call.member.name, outcome, handle.snapshot)


def _advice_for(call: Call, failure: Failure) -> str:
    if failure in (CANCELLED, CANCELLED_EARLY):
        return "check whether its server hangs, or the caller's time limit is too short"
    may_be_unreachable = failure.is_outage and call.status is None
    return "check its server and firewall" if may_be_unreachable else "see its server's log"


def _outcome_of(failure: Failure) -> Outcome:
    if failure in (CANCELLED, CANCELLED_EARLY):
        return "cancelled"
    return "outage" if failure.is_outage else "failed"
