"""Matches the callbacks that workers report against the expected changes.

A callback matches at most one change, once per observer. Unmatched callbacks are recorded as unexpected, so
missing, duplicate and spurious callbacks are all detected.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field

import trio

GROUP_KINDS = frozenset({"joined", "left", "failed", "deleted"})


@dataclass(frozen=True, slots=True)
class Record:
    """One callback or accusation: `at` is the observer's timestamp in seconds."""

    observer: str
    kind: str
    subject: str
    at: float
    converged: bool


@dataclass(slots=True, eq=False)
class Change:
    """A group change for which one callback is expected from each observer."""

    kind: str
    subject: str
    pending: set[str]
    optional: set[str]
    records: dict[str, Record] = field(default_factory=dict)
    complete: trio.Event = field(default_factory=trio.Event)

    def take(self, record: Record) -> bool:
        """Record a callback. Return false if it is a duplicate or its observer is unexpected."""
        if record.observer in self.optional:
            self.optional.discard(record.observer)
            return True
        if record.observer not in self.pending:
            return False
        self.pending.discard(record.observer)
        self.records[record.observer] = record
        if not self.pending:
            self.complete.set()
        return True

    @property
    def last(self) -> float | None:
        """The timestamp of the last callback, or `None` if there was none."""
        return max((record.at for record in self.records.values()), default=None)

    @property
    def unconverged(self) -> int:
        """Number of callbacks delivered at the deadline, before convergence."""
        return sum(not record.converged for record in self.records.values())


class Ledger:
    """All records of one cluster."""

    def __init__(self) -> None:
        self.records: list[Record] = []
        self.unexpected: list[Record] = []
        self.accusations: list[Record] = []
        """Accusations against healthy nodes."""
        self.gone: set[str] = set()
        """Nodes that may rightly be accused because they were killed, stopped or partitioned."""
        self._expected: dict[tuple[str, str], list[Change]] = {}
        self._is_closed = False

    def expect(
        self, kind: str, subject: str, observers: Iterable[str], optional: Iterable[str] = ()
    ) -> Change:
        """Register an upcoming change, with its required and optional observers."""
        change = Change(kind, subject, set(observers), set(optional))
        self._expected.setdefault((kind, subject), []).append(change)
        return change

    async def outcome(self, change: Change, limit: float) -> bool:
        """Wait up to `limit` seconds for a change's callbacks and return whether all arrived."""
        with trio.move_on_after(limit):
            await change.complete.wait()
        self._expected[change.kind, change.subject].remove(change)
        return change.complete.is_set()

    def take(self, record: Record) -> None:
        """Add a record unless the ledger is closed."""
        if self._is_closed:
            return
        self.records.append(record)
        if record.kind not in GROUP_KINDS:
            if record.subject not in self.gone:
                self.accusations.append(record)
        else:
            changes = self._expected.get((record.kind, record.subject), ())
            if not any(change.take(record) for change in changes):
                self.unexpected.append(record)

    def close(self) -> None:
        """Stop recording, so that results that share the ledger's lists no longer change."""
        self._is_closed = True

    def count(self, kind: str, subject: str, observer: str | None = None) -> int:
        """Count the records of one kind about `subject`."""
        return sum(
            (record.kind, record.subject) == (kind, subject) and observer in (None, record.observer)
            for record in self.records
        )

    def false_accusations(self, kind: str) -> int:
        """Count the accusations of one kind against healthy nodes."""
        return sum(record.kind == kind for record in self.accusations)
