"""Follows which hosts work on each shard. A single job counts as one shard."""

from collections import defaultdict
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from gossipgroups.formatting.text import counted, printable
from gossipgroups.testing.history import Entry, JobChange, JobName, ProcessChange

Workers = tuple[str, ...] | None
"""The hosts that run a shard and are not paused, or `None` if it has returned and needs none."""


class LanePoint(NamedTuple):
    """A shard's workers from `time` onwards."""

    time: float
    workers: Workers


Lane = list[LanePoint]
_Shard = tuple[JobName, int]


class Lanes:
    """Consumes the entries of a simulated or real run, in time order."""

    def __init__(self) -> None:
        self.lanes: dict[JobName, list[Lane]] = {}
        self.moves: defaultdict[JobName, list[float]] = defaultdict(list)
        """The times at which a shard started on another host than at its previous start."""
        self._hosts: defaultdict[_Shard, list[str]] = defaultdict(list)
        self._shards: defaultdict[str, list[_Shard]] = defaultdict(list)
        self._last_host: dict[_Shard, str] = {}
        self._returned: set[_Shard] = set()
        self._paused: set[str] = set()

    def open(self, time: float, job: JobName) -> None:
        """Count a job's shards as idle from this time, unless the job is already known."""
        if job not in self.lanes:
            self.lanes[job] = [[LanePoint(time, ())] for _ in range(job.shards or 1)]

    def add(self, entry: Entry) -> None:
        """Apply an entry. An end without a start, as in a truncated history, is ignored."""
        match entry:
            case ProcessChange(change=change) if change != "stopping":
                (self._paused.add if change in ("paused", "busy") else self._paused.discard)(entry.host)
                for shard in self._shards[entry.host]:
                    self._update(entry.time, shard)
            case JobChange(change="started"):
                shard = entry.job, entry.shard
                self.open(entry.time, entry.job)
                if self._last_host.get(shard, entry.host) != entry.host:
                    self.moves[entry.job].append(entry.time)
                self._last_host[shard] = entry.host
                self._hosts[shard].append(entry.host)
                self._shards[entry.host].append(shard)
                self._returned.discard(shard)
                self._update(entry.time, shard)
            case JobChange(change="ended") if entry.host in self._hosts[entry.job, entry.shard]:
                shard = entry.job, entry.shard
                self._hosts[shard].remove(entry.host)
                self._shards[entry.host].remove(shard)
                if entry.reason == "returned":
                    self._returned.add(shard)
                self._update(entry.time, shard)

    def _update(self, time: float, shard: _Shard) -> None:
        running = tuple(host for host in self._hosts[shard] if host not in self._paused)
        workers = None if not running and shard in self._returned else running
        job, number = shard
        lane = self.lanes[job][number]
        if lane and lane[-1].time == time:  # a state that lasted no time is neither a gap nor an overlap
            lane.pop()
        if not lane or lane[-1].workers != workers:
            lane.append(LanePoint(time, workers))

    def json(self, hosts: Sequence[str], to_ms: Callable[[float], float]) -> list[dict[str, Any]]:
        """Return the sections that `lanes.js` draws: one per sharded job, and one for all single jobs."""
        numbers = {host: number for number, host in enumerate(hosts)}

        def encode(lane: Lane) -> list[tuple[float, list[int] | None]]:
            return [
                (to_ms(time), None if workers is None else [numbers[host] for host in workers])
                for time, workers in lane
            ]

        jobs = sorted(self.lanes, key=label)
        sections: list[dict[str, Any]] = [
            {"title": label(job), "labels": None, "lanes": [encode(lane) for lane in self.lanes[job]]}
            for job in jobs
            if job.shards is not None
        ]
        if singles := [job for job in jobs if job.shards is None]:
            lanes = [encode(self.lanes[job][0]) for job in singles]
            labels = [printable(f"{job.key} ({job.group})" if job.key else job.group) for job in singles]
            sections.append({"title": "single jobs", "labels": labels, "lanes": lanes})
        return sections


def label(job: JobName) -> str:
    """Name a job, with its shard count."""
    return str(job) if job.shards is None else f"{job}, {counted(job.shards, 'shard')}"
