"""The idle time, overlap and moves of each job, per phase."""

from bisect import bisect_right
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import pairwise
from math import inf
from typing import Any

from gossipgroups.cli.simulate.scenario import Scenario
from gossipgroups.testing.history import JobName
from gossipgroups.testing.page.lanes import Lane, Lanes

ROUNDING = 1e-6
"""Without this tolerance, a fault's immediate effect could appear to precede it."""


@dataclass(slots=True)
class Spans:
    """The intervals in which shards were idle, or in which they overlapped."""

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
class JobFigures:
    """What happened to one job in one phase."""

    idle: Spans = field(default_factory=Spans)
    overlap: Spans = field(default_factory=Spans)
    moves: int = 0

    def pool(self, other: JobFigures) -> None:
        """Add the figures of another run or job."""
        self.idle.pool(other.idle)
        self.overlap.pool(other.overlap)
        self.moves += other.moves

    def json(self) -> dict[str, Any]:
        """Return the figures as a JSON object."""
        return {"idle": self.idle.json(), "overlap": self.overlap.json(), "moves": self.moves}


JobSummary = dict[JobName, list[JobFigures]]
"""Each job's figures, by phase."""


def summarise_jobs(scenario: Scenario, lanes: Lanes) -> JobSummary:
    """Charge every gap, overlap and move to the phase that acted last before it began.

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
        phases = summary[job] = [JobFigures() for _ in scenario.phases]
        for time in lanes.moves[job]:
            phases[phase_at(time)].moves += 1
        for lane in job_lanes:
            counted = set()
            for workers, start, end in _problems(lane):
                index, length = phase_at(start), min(end, run_end) - start
                spans = phases[index].overlap if workers else phases[index].idle
                new_shards = 0 if (index, workers) in counted else 1
                unfinished = 1 if end == inf else 0
                spans.pool(Spans(shards=new_shards, longest=length, total=length, unfinished=unfinished))
                counted.add((index, workers))
    return summary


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
