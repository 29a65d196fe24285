"""Checks the guarantees of `ask`.

- `delivery`: a request reaches the application at most once per call and recipient, and no other node.
- `replies`: each recipient gets exactly one outcome, and that outcome is truthful. A value or "error" is the
  result of the recipient's handler for this call. With an outcome in `NOT_RUN`, the handler never runs.
  Nor does it if the call reports that it never sent the request, on which `ask_owner` relies to try again.
  Outcomes do not change afterwards, although the requests of a call with `first` continue.
- `timeout`: a call ends in the asker's first turn after its timeout, and the asker wakes up for that turn.
- `unanswered`: without faults, every member answers.

A call is identified by its value. A request does not name its member, so the members of one node are checked
together.
"""

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field

from gossipgroups.protocol.ids import NodeId
from gossipgroups.protocol.messaging.answerer import Incoming
from gossipgroups.protocol.messaging.call import GroupAsk
from sims.engine import Process
from sims.invariants.broken import Broken
from sims.invariants.holdings import view_of

NOT_RUN = ("busy", "no handler", "unsupported")
UNKNOWN = ("gone", "timeout")
"""The outcomes that do not say whether the handler runs."""
ROUNDING = 1e-6

Result = bytes | str
"""A reply, or the reason why there is none."""


@dataclass(slots=True)
class _Recipient:
    """One node's part in a call."""

    members: list[str] = field(default_factory=list)
    deliveries: int = 0
    runs: int = 0
    results: list[Result] = field(default_factory=list)
    """The results that its application has returned."""


@dataclass(slots=True)
class _Record:
    """The history of one call."""

    call: GroupAsk
    label: str
    members: set[str]
    recipients: dict[NodeId, _Recipient]
    outcomes: dict[str, Result] | None = None
    is_cloned: bool = False
    """Whether a clone of the asker has a copy of the call, and may send requests that the original did not.
    """


class MessageCheck:
    """Compares the outcomes of calls with what the recipients' applications did."""

    def __init__(self, tally: Counter[str]) -> None:
        self._tally = tally
        self._records: dict[bytes, _Record] = {}
        self._open: dict[NodeId, dict[GroupAsk, _Record]] = {}
        self._continuing: list[_Record] = []

    def has_open_calls(self, process: Process) -> bool:
        """Return whether a process is waiting for outcomes."""
        return bool(self._open.get(process.node.node_id))

    def asked(self, process: Process, call: GroupAsk, to: Iterable[str] | None) -> None:
        """Record a call and its recipients, just before it starts."""
        view = view_of(process.node.state.replica, call.group)
        members = set(view if to is None else to)
        record = _Record(call, f"call {len(self._records)} of {process.name}", members, {})
        for member in sorted(members & view.keys()):
            record.recipients.setdefault(view[member].node_id, _Recipient()).members.append(member)
        self._records[call.value] = self._open.setdefault(process.node.node_id, {})[call] = record

    def cloned(self, clone: Process) -> None:
        """Record that a node was copied with its open calls."""
        for record in self._open.get(clone.node.node_id, {}).values():
            record.is_cloned = True

    def delivered(self, process: Process, request: Incoming, *, runs: bool) -> None:
        """Check a request that reached the application, which either `runs` a handler or refuses it."""
        record = self._records.get(request.value)
        if record is None or (request.group, request.topic) != (record.call.group, record.call.topic):
            raise Broken("delivery", f"{process.name} received a request that no node sent: {request}")
        recipient = record.recipients.get(process.node.node_id, _Recipient())
        recipient.deliveries += 1
        recipient.runs += runs
        if recipient.deliveries > len(recipient.members):
            raise Broken(
                "delivery",
                f"{process.name} received {record.label} {recipient.deliveries} time(s), "
                f"for the recipients {recipient.members}",
            )
        if not (record.is_cloned or record.call.sent.intersection(recipient.members)):
            raise Broken("replies", f"{process.name} received {record.label}, which counts as unsent")
        self._check_not_run(record, recipient)

    def replied(self, process: Process, request: Incoming, result: Result) -> None:
        """Record an application's result."""
        self._records[request.value].recipients[process.node.node_id].results.append(result)

    def finished(self, process: Process, call: GroupAsk) -> None:
        """Check the outcomes of a call."""
        record = self._open[process.node.node_id].pop(call, None)
        if record is None:
            raise Broken("replies", f"{self._records[call.value].label} finished twice")
        if sorted([*call.values, *call.failed]) != sorted(record.members):
            raise Broken(
                "replies",
                f"{record.label} to {sorted(record.members)} has values from {sorted(call.values)} "
                f"and the failures {call.failed}",
            )
        if call.first is not None and len(call.values) > call.first:
            raise Broken("replies", f"{record.label} waited for more than {call.first} value(s)")
        if call.pending:
            self._continuing.append(record)
            self._tally["ask finished early"] += 1
        outcomes = record.outcomes = {**call.values, **call.failed}
        for recipient in record.recipients.values():
            self._check_results(record, recipient, outcomes)
            self._check_not_run(record, recipient)
        for member in record.members.difference(*(known.members for known in record.recipients.values())):
            if outcomes[member] != "gone":
                raise Broken("replies", f"{record.label} has {outcomes[member]!r} from non-member {member}")
        self._tally["ask answered"] += len(call.values)
        self._tally.update(f"ask {reason}" for reason in call.failed.values())

    def _check_results(self, record: _Record, recipient: _Recipient, outcomes: dict[str, Result]) -> None:
        unclaimed = list(recipient.results)
        for member in recipient.members:
            outcome = outcomes[member]
            if outcome in unclaimed:
                unclaimed.remove(outcome)
            elif outcome not in (*UNKNOWN, "busy", "unsupported"):  # the asker can decide these alone
                raise Broken(
                    "replies",
                    f"{record.label} has {outcome!r:.40} from {member}, whose application returned "
                    f"{[result[:20] for result in recipient.results]}",
                )

    def _check_not_run(self, record: _Record, recipient: _Recipient) -> None:
        if record.outcomes is None or record.is_cloned:
            return
        outcomes = [record.outcomes[member] for member in recipient.members]
        if recipient.runs > sum(outcome not in NOT_RUN for outcome in outcomes):
            refusals = [outcome for outcome in outcomes if outcome in NOT_RUN]
            raise Broken(
                "replies", f"{record.label} has {refusals} from {recipient.members}, but the handler ran"
            )

    def check_timeouts(self, process: Process, now: float) -> None:
        """Check a process's open calls after a turn at simulation time `now`."""
        for record in self._continuing:
            if {**record.call.values, **record.call.failed} != record.outcomes:
                raise Broken("replies", f"{record.label} changed its outcomes after it had finished")
        self._continuing = [record for record in self._continuing if record.call.pending]
        calls = self._open.get(process.node.node_id)
        if not calls:
            return
        record = min(calls.values(), key=lambda record: record.call.expires_at)
        expires_at = record.call.expires_at
        if process.clock.read(now) >= expires_at:
            raise Broken("timeout", f"{record.label} is still open after its timeout")
        if process.turn_at > max(process.clock.when(expires_at), process.busy_until) + ROUNDING:
            raise Broken("timeout", f"{process.name} sleeps beyond the timeout of {record.label}")

    def check_answered(self, call: GroupAsk) -> None:
        """Check that all members answered a call that was made without faults."""
        if call.failed or call.pending:
            label = self._records[call.value].label
            outcomes = {**dict.fromkeys(call.pending, "pending"), **call.failed}
            raise Broken("unanswered", f"{label} failed in a fault-free cluster: {outcomes}")
        self._tally["ask answered without faults"] += len(call.values)
