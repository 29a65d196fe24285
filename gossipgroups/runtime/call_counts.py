"""Counts the calls that a coordinator's transports and `Clients` make to members, for those who watch it."""

from collections import deque
from collections.abc import Collection
from dataclasses import dataclass, field
from math import inf
from threading import RLock
from typing import Any, Literal, NamedTuple, Protocol, get_args
from weakref import WeakSet

from gossipgroups.process.clocks import monotonic
from gossipgroups.protocol.snapshot import Snapshot

Outcome = Literal["succeeded", "rejected", "failed", "outage", "cancelled"]
OUTCOMES: tuple[Outcome, ...] = get_args(Outcome)
MAX_DEPARTED = 32
"""Ids can change with every restart, so only this many more members than a group has keep their counts.
The same holds for groups.
"""
MAX_RECENT = 20
"""The number of a member's latest outcomes that are kept. Its totals would hide a fault that is new."""


class Caller(Protocol):
    """A transport's or a `Clients`' view of one group."""

    @property
    def group(self) -> str:
        """The group's id."""

    def avoided(self) -> Collection[str]:
        """Return the ids of the members that its calls currently avoid."""

    def unreachable(self) -> Collection[str]:
        """Return the ids of the members that it avoids because it cannot open a connection to them."""


class RecentCalls(NamedTuple):
    """How the latest calls to one group went."""

    outcomes: dict[str, tuple[Outcome, ...]]
    """Each member's latest outcomes, the oldest first."""
    no_member_age: float
    """Seconds since a call last found no suitable member, or infinity."""
    unreachable: Collection[str]
    """The members that get no calls from some caller, because it cannot open a connection to them."""


@dataclass(eq=False, repr=False, slots=True)
class _MemberCounts:
    totals: dict[Outcome, int] = field(default_factory=lambda: dict.fromkeys(OUTCOMES, 0))
    recent: deque[Outcome] = field(default_factory=lambda: deque(maxlen=MAX_RECENT))


@dataclass(eq=False, repr=False, slots=True)
class _GroupCounts:
    attempts: dict[str, _MemberCounts] = field(default_factory=dict)
    no_member: int = 0
    no_member_at: float = -inf


class CallCounts:
    """Any thread may use this, except the gossip loop, which must not wait for its lock."""

    def __init__(self) -> None:
        self._lock = RLock()
        self._groups: dict[str, _GroupCounts] = {}
        self._callers: WeakSet[Caller] = WeakSet()

    @property
    def is_empty(self) -> bool:
        """Whether no group has been called."""
        return not self._groups

    def add_caller(self, caller: Caller, snapshot: Snapshot) -> None:
        """Include a caller's avoided members in the report, for as long as it exists."""
        with self._lock:
            self._callers.add(caller)
            self._counts_of(caller.group, snapshot)

    def add_member(self, group: str, member: str, snapshot: Snapshot) -> None:
        """Include a member in the report, even if it has had no attempt."""
        with self._lock:
            self._member_counts_of(group, member, snapshot)

    def count_attempt(self, group: str, member: str, outcome: Outcome, snapshot: Snapshot) -> None:
        """Count an attempt that has ended."""
        with self._lock:
            counts = self._member_counts_of(group, member, snapshot)
            counts.totals[outcome] += 1
            counts.recent.append(outcome)

    def count_no_member(self, group: str, snapshot: Snapshot) -> None:
        """Count a call that failed because no member was suitable."""
        with self._lock:
            counts = self._counts_of(group, snapshot)
            counts.no_member += 1
            counts.no_member_at = monotonic()

    def report(self) -> dict[str, dict[str, Any]]:
        """Return a copy of the counts for each group, with the members that any caller avoids."""
        with self._lock:
            callers = list(self._callers)
            report: dict[str, dict[str, Any]] = {
                group: {
                    "attempts": {member: dict(each.totals) for member, each in counts.attempts.items()},
                    "no_member": counts.no_member,
                }
                for group, counts in self._groups.items()
            }
        avoided: dict[str, set[str]] = {}
        for caller in callers:
            avoided.setdefault(caller.group, set()).update(caller.avoided())
        for group, entry in report.items():
            entry["avoided"] = dict.fromkeys(sorted(avoided.get(group, ())), 1)  # exporters expect numbers
        return report

    def recent(self) -> dict[str, RecentCalls]:
        """Return the latest outcomes for each group."""
        with self._lock:
            callers = list(self._callers)
        unreachable: dict[str, set[str]] = {}
        for caller in callers:
            unreachable.setdefault(caller.group, set()).update(caller.unreachable())
        with self._lock:
            return {
                group: RecentCalls(
                    {member: tuple(each.recent) for member, each in counts.attempts.items()},
                    monotonic() - counts.no_member_at,
                    unreachable.get(group, ()),
                )
                for group, counts in self._groups.items()
            }

    def _counts_of(self, group: str, snapshot: Snapshot) -> _GroupCounts:
        if group not in self._groups:
            _make_room(self._groups, snapshot.views)
            self._groups[group] = _GroupCounts()
        return self._groups[group]

    def _member_counts_of(self, group: str, member: str, snapshot: Snapshot) -> _MemberCounts:
        attempts = self._counts_of(group, snapshot).attempts
        if member not in attempts:
            _make_room(attempts, snapshot.views.get(group, ()))
            attempts[member] = _MemberCounts()
        return attempts[member]


def _make_room(counts: dict[str, Any], current: Collection[str]) -> None:
    """Before an entry is added, drop the oldest ones whose subject is gone."""
    excess = len(counts) + 1 - len(current) - MAX_DEPARTED
    if excess > 0:
        departed = [name for name in counts if name not in current]
        for name in departed[:excess]:
            del counts[name]
