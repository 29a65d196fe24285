"""The idle time, overlap, moves and ticks of each job, per phase."""

from bisect import bisect_right
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import pairwise
from math import inf
from typing import Any

from gossipgroups.cli.simulate.scenario import Scenario
from gossipgroups.testing.history import JobKind, JobName
from gossipgroups.testing.page.lanes import Lane, Lanes
from gossipgroups.testing.page.ticks import TickLife, TickState

ROUNDING = 1e-6
"""Without this tolerance, a fault's immediate effect could appear to precede it."""


@dataclass(slots=True)
class Spans:
    """The intervals in which shards or named keys were idle, or in which they overlapped."""

    shards: int = 0
    longest: float = 0.0
    total: float = 0.0
    """In shard-seconds."""
    unfinished: int = 0
    """The intervals that lasted until the end of their run."""

    def pool(self, other: Spans) -> None:
        """Add the intervals of other shards or runs."""
        self.shards += other.shards
        self.longest = max(self.longest, other.longest)
        self.total += other.total
        self.unfinished += other.unfinished

    def json(self) -> dict[str, Any]:
        """Return the figures as a JSON object."""
        return {
            "shards": self.shards,
            "max_seconds": round(self.longest, 6),
            "shard_seconds": round(self.total, 6),
            "unfinished": self.unfinished,
        }


@dataclass(slots=True)
class TickCounts:
    """What became of the ticks of a periodic job."""

    due: int = 0
    missed: int = 0
    repeated: int = 0
    longest_delay: float | None = None
    """The seconds from a tick to the start of the run that has completed it, or that still may."""
    waiting: int = 0
    """The ticks that were still due at the end of their run. Their delay counts until then."""

    def pool(self, other: TickCounts) -> None:
        """Add the counts of other ticks."""
        self.due += other.due
        self.missed += other.missed
        self.repeated += other.repeated
        if other.longest_delay is not None:
            self.longest_delay = max(self.longest_delay or 0.0, other.longest_delay)
        self.waiting += other.waiting

    def json(self) -> dict[str, Any]:
        """Return the figures as a JSON object."""
        return {
            "due": self.due,
            "missed": self.missed,
            "repeated": self.repeated,
            "max_delay_seconds": None if self.longest_delay is None else round(self.longest_delay, 6),
            "waiting": self.waiting,
        }


@dataclass(slots=True)
class JobFigures:
    """What happened to one job in one phase."""

    idle: Spans = field(default_factory=Spans)
    overlap: Spans = field(default_factory=Spans)
    moves: int = 0
    ticks: TickCounts = field(default_factory=TickCounts)

    def pool(self, other: JobFigures) -> None:
        """Add the figures of another run or job."""
        self.idle.pool(other.idle)
        self.overlap.pool(other.overlap)
        self.moves += other.moves
        self.ticks.pool(other.ticks)

    def json(self) -> dict[str, Any]:
        """Return the figures as a JSON object."""
        return {
            "idle": self.idle.json(),
            "overlap": self.overlap.json(),
            "moves": self.moves,
            "ticks": self.ticks.json(),
        }


@dataclass(slots=True)
class JobReport:
    """One job's figures, by phase."""

    kind: JobKind
    size: int
    """The number of its shards, or of the keys that it has had."""
    phases: list[JobFigures]

    def pool(self, other: JobReport) -> None:
        """Add the figures of another run or job."""
        self.size = max(self.size, other.size)
        for total, figures in zip(self.phases, other.phases, strict=True):
            total.pool(figures)


JobSummary = dict[JobName, JobReport]


def summarise_jobs(scenario: Scenario, lanes: Lanes) -> JobSummary:
    """Charge every gap, overlap, move and tick to the phase that acted last before it began.

    The lanes' times are seconds since the cluster started.
    """
    actions = sorted(
        (time + scenario.warm_up - ROUNDING, index)
        for index, phase in enumerate(scenario.phases)
        for time in {phase.start, *(time for outage in phase.outages for time in (outage.start, outage.end))}
        if abs(time) < inf
    )

    def phase_at(time: float) -> int:
        _, index = actions[bisect_right(actions, (time, inf)) - 1]
        return index

    run_end = scenario.warm_up + scenario.duration
    summary: JobSummary = {}
    for job, job_lanes in lanes.lanes.items():
        phases = [JobFigures() for _ in scenario.phases]
        summary[job] = JobReport(lanes.kinds[job], len(job_lanes), phases)
        for life, state in lanes.ticks(job):
            for time, counts in _count_tick(life, state, run_end):
                phases[phase_at(time)].ticks.pool(counts)
        for time in lanes.moves[job]:
            phases[phase_at(time)].moves += 1
        for lane in job_lanes.values():
            counted = set()
            for workers, start, end in _problems(lane):
                index, length = phase_at(start), min(end, run_end) - start
                spans = phases[index].overlap if workers else phases[index].idle
                new_shards = 0 if (index, workers) in counted else 1
                unfinished = 1 if end == inf else 0
                spans.pool(Spans(shards=new_shards, longest=length, total=length, unfinished=unfinished))
                counted.add((index, workers))
    return summary


def _count_tick(life: TickLife, state: TickState, run_end: float) -> Iterator[tuple[float, TickCounts]]:
    """Yield a tick's counts, each with the time of its cause. A fault may hit a tick that was due before."""
    if life.due_at >= run_end - ROUNDING:
        return  # it has had no time to run
    yield life.due_at, TickCounts(due=1)
    if len(life.runs) > 1:
        yield life.runs[1].start, TickCounts(repeated=1)
    if state in ("completed", "running"):
        run = next((run for run in life.runs if run.is_complete), life.runs[-1])
        is_first = run is life.runs[0]
        delay = max(0.0, run.start - life.due_at)
        yield life.due_at if is_first else run.start, TickCounts(longest_delay=delay)
        return
    lost_at = max([life.due_at, *(run.end or run.start for run in life.runs)])
    if state == "waiting":
        yield lost_at, TickCounts(longest_delay=run_end - life.due_at, waiting=1)
    elif state == "missed":
        yield lost_at, TickCounts(missed=1)


def _problems(lane: Lane) -> Iterator[tuple[int, float, float]]:
    """Yield each gap as (0, start, end), and each overlap as (2, start, end)."""
    starts: list[tuple[int, float]] = []
    previous = None
    for time, hosts in lane:
        count = 1 if hosts is None else min(2, len(hosts))
        if count != previous:
            starts.append((count, time))
        previous = count
    for (workers, start), (_, end) in pairwise([*starts, (1, inf)]):
        if workers != 1:
            yield workers, start, end
