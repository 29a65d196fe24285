"""Follows what becomes of each tick of a periodic job."""

from collections.abc import Container, Iterator
from dataclasses import dataclass, field
from datetime import datetime
from typing import Literal

from gossipgroups.testing.history import JobChange

TickState = Literal["completed", "running", "waiting", "missed", "cut short by a clock jump"]
"""Only the latest tick can be waiting, because an owner skips a tick once the next one is due."""


@dataclass(slots=True)
class TickRun:
    """One call of the job's function."""

    host: str
    start: float
    end: float | None = None
    is_complete: bool = False
    """Whether it returned or raised. Either ends the tick, unlike a cancellation or a crash."""


@dataclass(slots=True)
class TickLife:
    """A tick and its runs, in the order of their starts."""

    tick: datetime
    due_at: float
    runs: list[TickRun] = field(default_factory=list)
    was_cut_short: bool = False
    """Whether a clock jump took away some of its time to start, by passing it or by following it."""


class Ticks:
    """The ticks of one job."""

    def __init__(self) -> None:
        self._lives: dict[datetime, TickLife] = {}
        self._latest: TickLife | None = None
        self._jumped_to: datetime | None = None

    def note_due(self, time: float, tick: datetime) -> TickLife:
        """Add a tick, unless it is known. An owner whose clock is ahead runs it before it is due."""
        if tick not in self._lives:
            was_passed = self._jumped_to is not None and tick <= self._jumped_to
            self._lives[tick] = self._latest = TickLife(tick, time, was_cut_short=was_passed)
        return self._lives[tick]

    def note_clock_jump(self, wall_time: datetime) -> None:
        """Excuse the latest tick, and one that the jump has passed, if they do not complete."""
        self._jumped_to = wall_time
        if self._latest is not None:
            self._latest.was_cut_short = True

    def note_run(self, tick: datetime, entry: JobChange) -> None:
        """Apply the start or the end of a run."""
        runs = self.note_due(entry.time, tick).runs
        if entry.change == "started":
            runs.append(TickRun(entry.host, entry.time))
        elif run := next((run for run in runs if run.host == entry.host and run.end is None), None):
            run.end = entry.time
            run.is_complete = entry.reason == "returned" or entry.reason.startswith("raised")

    def states(self, paused: Container[str]) -> Iterator[tuple[TickLife, TickState]]:
        """Yield each tick with its state at the end. A run on a host that is still `paused` does no work."""
        for life in self._lives.values():
            if any(run.is_complete for run in life.runs):
                yield life, "completed"
            elif any(run.end is None and run.host not in paused for run in life.runs):
                yield life, "running"
            elif life is self._latest:
                yield life, "waiting"
            else:
                yield life, "cut short by a clock jump" if life.was_cut_short else "missed"
