"""Summarises a series of histories: outcomes, faults, and every distinct warning with its possible causes."""

import re
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import starmap

from sims.nemesis.history import AFTERMATH, History
from sims.nemesis.journal import Line
from sims.nemesis.settings import DIRECTORY, KEYED, PLAIN
from sims.nemesis.verdict import Outcome, Verdict, describe_fault

ACTIVITY = {
    "start": "processes",
    "invoke": "operations",
    "block": "blocks of hosted members",
    "event": "events",
    DIRECTORY: "slow callbacks of watch_group",
    "run": "job runs",
    "tick": "ticks",
    "ask": "requests",
}
_VALUE = r"(?:(?<!\w)'[^']*'|\d+(?:[.:]\d+)*)"
_VALUES = re.compile(rf"{_VALUE}(?:, {_VALUE})*")


@dataclass
class Message:
    """The log records that differ only in names and numbers."""

    count: int = 0
    active: Counter[str] = field(default_factory=Counter)
    """For each kind of fault, the number of records during one."""
    recent: Counter[str] = field(default_factory=Counter)
    """Likewise, for the records that only came shortly after one."""
    unprovoked: int = 0
    example: list[str] = field(default_factory=list)
    """The record with the fewest faults, whose cause is the clearest, followed by those faults."""

    def add(self, name: str, history: History, line: Line) -> None:
        faults = history.faults_near(line.time)
        active = {fault.name for fault in faults if line.time <= fault.ended}
        self.count += 1
        self.active.update(active)
        self.recent.update({fault.name for fault in faults} - active)
        self.unprovoked += not faults
        example = [
            f"example: {name}, {line.author} at {line.time - history.began:.1f} s: {_first_line(line)}"
        ]
        example += (f"  fault: {describe_fault(history, fault)}" for fault in faults)
        self.example = min(self.example or example, example, key=len)


class Summary:
    """Totals of a series. Only conclusive histories count towards the faults and the activity."""

    def __init__(self) -> None:
        self.outcomes: Counter[Outcome] = Counter()
        self._faults: Counter[str] = Counter()
        self._activity: Counter[str] = Counter()
        self._messages: dict[str, Message] = {}

    def add(self, name: str, verdict: Verdict) -> None:
        history = verdict.history
        self.outcomes[verdict.outcome] += 1
        if verdict.outcome is not Outcome.INCONCLUSIVE:
            self._faults.update(fault.name for fault in history.faults)
            self._activity.update({label: len(history.lines[kind]) for kind, label in ACTIVITY.items()})
            handovers = history.handovers(PLAIN, KEYED)
            self._activity["handovers without a majority"] += len(handovers)
            self._activity["handovers judged by single_owner"] += sum(
                starmap(history.were_in_touch, handovers)
            )
        for line in history.warnings:
            source = (
                " of the old release" * history.by_id[line.author].is_old
                + ", from the workload" * line.is_planned
            )
            pattern = _VALUES.sub("_", _first_line(line))
            self._messages.setdefault(f"{line.level}{source}: {pattern}", Message()).add(name, history, line)

    def lines(self) -> Iterator[str]:
        for pattern, message in sorted(self._messages.items()):
            yield f"{message.count} × {pattern}"
            yield f"  during: {_listed(message.active)}"
            yield f"  up to {AFTERMATH:g} s after: {_listed(message.recent)}"
            yield f"  without a fault: {message.unprovoked}"
            yield from (f"  {text}" for text in message.example)
            yield ""
        outcomes = ", ".join(f"{outcome.value} {self.outcomes[outcome]}" for outcome in Outcome)
        yield f"histories: {self.outcomes.total()} ({outcomes})"
        yield f"faults: {self._faults.total()} ({_listed(self._faults)})"
        yield f"checked: {_listed(self._activity)}"
        yield f"distinct warnings and errors: {len(self._messages)}"


def _first_line(record: Line) -> str:
    return str(record.text).partition("\n")[0]


def _listed(counts: Counter[str]) -> str:
    return ", ".join(f"{name} {count:,}" for name, count in counts.most_common()) or "none"
