"""Follows which hosts work on each shard or named key. A single or periodic job counts as one shard."""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, NamedTuple

from gossipgroups.formatting.text import counted, printable
from gossipgroups.testing.history import (
    ClockJump,
    Entry,
    JobChange,
    JobKind,
    JobName,
    JobOffered,
    KeyListChange,
    Part,
    ProcessChange,
    TickDue,
)
from gossipgroups.testing.page.ticks import TickLife, Ticks, TickState
from gossipgroups.testing.timeline import natural_order

MAX_KEY_LANES = 1024
"""The keys of one job that the page draws. A browser limits the height of a canvas."""

Workers = tuple[str, ...] | None
"""The hosts that run a part and are not paused, or `None` if it needs none.

That is so after a return, for a key that was removed, and between the runs of a periodic job.
"""


class LanePoint(NamedTuple):
    """A part's workers from `time` onwards."""

    time: float
    workers: Workers


Lane = list[LanePoint]
_Part = tuple[JobName, Part]


class Lanes:
    """Consumes the entries of a simulated or real run, in time order."""

    def __init__(self) -> None:
        self.kinds: dict[JobName, JobKind] = {}
        self.lanes: dict[JobName, dict[Part, Lane]] = {}
        self.moves: defaultdict[JobName, list[float]] = defaultdict(list)
        """The times at which a part started on another host than at its previous start."""
        self._ticks: defaultdict[JobName, Ticks] = defaultdict(Ticks)
        self._hosts: defaultdict[_Part, list[str]] = defaultdict(list)
        self._parts: defaultdict[str, list[_Part]] = defaultdict(list)
        self._last_host: dict[_Part, str] = {}
        self._returned: set[_Part] = set()
        self._removed: set[_Part] = set()
        self._paused: set[str] = set()

    def add(self, entry: Entry) -> None:
        """Apply an entry. An end without a start, as in a truncated history, is ignored."""
        match entry:
            case ProcessChange(change=change) if change != "stopping":
                (self._paused.add if change in ("paused", "busy") else self._paused.discard)(entry.host)
                for part in self._parts[entry.host]:
                    self._update(entry.time, part)
            case JobOffered():
                self._open(entry.time, entry.job, entry.kind)
            case KeyListChange():
                self._change_keys(entry)
            case TickDue():
                self._open(entry.time, entry.job, "ticks")
                self._ticks[entry.job].note_due(entry.time, entry.tick)
            case ClockJump():
                for job in self.lanes:
                    self._ticks[job].note_clock_jump(entry.wall_time)
            case JobChange(change="started"):
                self._start(entry)
            case JobChange(change="ended") if entry.host in self._hosts[entry.job, entry.part]:
                self._end(entry)

    def ticks(self, job: JobName) -> Iterator[tuple[TickLife, TickState]]:
        """Yield the ticks of a job, each with its state after the latest entry."""
        return self._ticks[job].states(self._paused)

    def _open(self, time: float, job: JobName, kind: JobKind) -> None:
        """Add a job, unless it is known. Shards are idle from this time, but keys once they are listed."""
        if job not in self.lanes:
            self.kinds[job], self.lanes[job] = kind, {}
            if kind != "keys":
                for shard in range(job.shards or 1):
                    self._update(time, (job, shard))

    def _change_keys(self, entry: KeyListChange) -> None:
        self._open(entry.time, entry.job, "keys")
        added, removed = ([(entry.job, key) for key in keys] for keys in (entry.added, entry.removed))
        self._returned.difference_update(added)
        self._removed.difference_update(added)
        self._removed.update(removed)
        for part in (*added, *removed):
            self._update(entry.time, part)

    def _start(self, entry: JobChange) -> None:
        part = entry.job, entry.part
        self._open(entry.time, entry.job, entry.kind)
        if self._last_host.get(part, entry.host) != entry.host:
            self.moves[entry.job].append(entry.time)
        self._last_host[part] = entry.host
        self._hosts[part].append(entry.host)
        self._parts[entry.host].append(part)
        self._returned.discard(part)
        self._update(entry.time, part)
        if entry.tick is not None:
            self._ticks[entry.job].note_run(entry.tick, entry)

    def _end(self, entry: JobChange) -> None:
        part = entry.job, entry.part
        self._hosts[part].remove(entry.host)
        self._parts[entry.host].remove(part)
        if entry.reason == "returned":
            self._returned.add(part)
        self._update(entry.time, part)
        if entry.tick is not None:
            self._ticks[entry.job].note_run(entry.tick, entry)

    def _update(self, time: float, part: _Part) -> None:
        job, name = part
        running = tuple(host for host in self._hosts[part] if host not in self._paused)
        may_rest = part in self._returned or part in self._removed or self.kinds[job] == "ticks"
        workers = None if not running and may_rest else running
        lane = self.lanes[job].setdefault(name, [])
        if lane and lane[-1].time == time:  # a state that lasted no time is neither a gap nor an overlap
            lane.pop()
        if not lane or lane[-1].workers != workers:
            lane.append(LanePoint(time, workers))

    def json(self, hosts: Sequence[str], to_ms: Callable[[float], float]) -> list[dict[str, Any]]:
        """Return the sections that `lanes.js` draws, one for each job."""
        numbers = {host: number for number, host in enumerate(hosts)}

        def encode(lane: Lane) -> list[tuple[float, list[int] | None]]:
            return [
                (to_ms(time), None if workers is None else [numbers[host] for host in workers])
                for time, workers in lane
            ]

        def encode_tick(life: TickLife, state: TickState) -> tuple[object, ...]:
            starts = [(to_ms(run.start), numbers[run.host]) for run in life.runs]
            return to_ms(life.due_at), str(life.tick), state, starts

        sections = []
        for job in sorted(self.lanes, key=lambda job: (job.shards is None, str(job))):
            kind, lanes = self.kinds[job], self.lanes[job]
            parts = _drawn_parts(lanes)
            title = label(job, kind, len(lanes))
            if len(parts) < len(lanes):
                title += f", of which the first {len(parts):,} are shown"
            sections.append(
                {
                    "title": title,
                    "labels": [_label_lane(job, kind, part) for part in parts],
                    "lanes": [encode(lanes[part]) for part in parts],
                    "ticks": [encode_tick(*tick) for tick in self.ticks(job)] if kind == "ticks" else None,
                }
            )
        return sections


def _drawn_parts(parts: Iterable[Part]) -> list[Part]:
    return sorted(parts, key=lambda part: natural_order(str(part)))[:MAX_KEY_LANES]


def _label_lane(job: JobName, kind: JobKind, part: Part) -> str:
    if isinstance(part, str):
        return printable(part)
    if kind == "ticks":
        return "runs"
    return "owner" if job.shards is None else f"shard {part}"


def label(job: JobName, kind: JobKind, size: int) -> str:
    """Name a job, with the number of its shards or keys."""
    if kind == "ticks":
        return f"periodic {job}"
    if kind == "keys":
        return f"{job}, {counted(size, 'key')}"
    return str(job) if job.shards is None else f"{job}, {counted(job.shards, 'shard')}"
