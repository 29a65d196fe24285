"""A history: the lines of all journals, indexed for the checks. What never happened has the time `inf`."""

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Iterable, Sequence
from itertools import pairwise
from math import inf
from operator import attrgetter
from pathlib import Path
from typing import Any, NamedTuple

from sims.nemesis.journal import NEMESIS, Line, read_journals
from sims.nemesis.settings import GRACEFUL_FAULTS, PARTS, Part, Settings

SLACK = 2.0
"""Seconds allowed for scheduling, and for an event to reach a journal."""
THREAD_DELAY = 0.3
"""Seconds by which one thread can lag behind another without a recorded stall."""
MAX_PAUSE = 30.0
"""How far from an event a pause can begin or end, and still have delayed it."""
AFTERMATH = 15.0
"""Seconds after its end for which a fault is listed as a possible cause."""

Span = tuple[float, float]


class IncompleteHistory(Exception):
    """A folder has no history that was recorded to its end."""


class Violation:
    """A breach of a guarantee, with the lines that show it."""

    def __init__(self, text: str, *lines: Line, is_untimed: bool = False) -> None:
        self.is_untimed = is_untimed
        """Whether no stall excuses it, although other violations of its check depend on timing."""
        self.text = text
        self.lines = sorted(lines, key=attrgetter("time"))


class Lines(defaultdict[str, list[Line]]):
    """Lines by kind."""

    def __init__(self, lines: Iterable[Line]) -> None:
        super().__init__(list)
        for line in lines:
            self[line.kind].append(line)

    def first(self, *kinds: str) -> float:
        """Return the time of the first line of any of these kinds."""
        return min((self[kind][0].time for kind in kinds if self[kind]), default=inf)

    def grouped(self, field: str, *kinds: str) -> dict[Any, Lines]:
        """Group the lines of some kinds by a field."""
        groups: dict[Any, Lines] = defaultdict(lambda: Lines([]))
        for kind in kinds:
            for line in self[kind]:
                groups[getattr(line, field)][kind].append(line)
        return dict(groups)

    def flat(self) -> list[Line]:
        return [line for lines in self.values() for line in lines]


class Operation:
    """A join, update, leave, eviction or deletion."""

    def __init__(self, process: Process, lines: Lines) -> None:
        [call] = lines["invoke"]
        self.member = process.member_of(call)
        self.lines = lines.flat()
        self.number: int = call.number
        self.group: str = call.group
        self.action: str = call.action
        self.target: str | None = call.target
        self.began, self.returned = call.time, lines.first("return")
        self.outcome: bool | str | None = next((line.outcome for line in lines["return"]), None)
        self.has_raised = isinstance(self.outcome, str)


class Process:
    """One worker, with its own lines and those of the nemesis about it."""

    def __init__(self, lines: Lines) -> None:
        [self.start] = lines["start"]
        self.lines, self.reads = lines, lines["read"]
        self.id: str = self.start.process
        self.name: str = self.start.name
        self.is_old: bool = self.start.is_old
        self.has_jobs: bool = getattr(self.start, "has_jobs", True)
        self.node: str | None = next((line.node for line in lines["started"]), None)
        self.stopping = lines.first("SIGTERM", "SIGKILL", "exit")
        self.ended = lines.first("exit")
        self.operations = {
            number: Operation(self, own)
            for number, own in lines.grouped("number", "invoke", "return").items()
        }
        self.members = sorted({operation.member for operation in self.operations.values()})
        resumptions = [*(line.time for line in lines["SIGCONT"]), inf]
        self.injected_pauses = list(zip((line.time for line in lines["SIGSTOP"]), resumptions, strict=False))
        self._pauses = sorted(self.injected_pauses + [(line.began, line.time) for line in lines["stall"]])
        self._node_events = lines.grouped("node", "event")

    def member_of(self, line: Line) -> str:
        """Return the member for which an operation or a handler ran. Lines name only hosted members."""
        return getattr(line, "member", None) or self.name

    def paused(self, start: float, end: float) -> float:
        """Return for how long it was paused or stalled in an interval."""
        return covered(self._pauses, start, end)

    def awake(self, start: float, end: float) -> float:
        """Return for how long it could run in an interval."""
        return end - start - self.paused(start, end)

    def reads_after(self, time: float) -> list[Line]:
        return self.reads[bisect_right(self.reads, time, key=attrgetter("began")) :]

    def reads_before(self, time: float) -> list[Line]:
        return self.reads[: bisect_left(self.reads, time, key=attrgetter("time"))]

    def alive_at(self, time: float) -> set[str]:
        """Return the nodes that its last reading before a time shows as alive, or else its first reading."""
        return {node for read in self.reads_before(time)[-1:] or self.reads[:1] for node in read.alive}

    def events_about(self, other: Process, until: float) -> list[Line]:
        """Return its events about another process's node."""
        events = self._node_events.get(other.node, Lines([]))["event"] if other.node else []
        return [line for line in events if line.time <= until and line.type.startswith("Node")]

    def last_node_event(self, until: float) -> float:
        """Return when its view of the nodes last changed, or it started."""
        events = (line for line in self.lines["event"] if line.type.startswith("Node") and line.time < until)
        return max([self.lines.first("started"), *(line.time for line in events)])

    def kept_in_view(self, other: Process, until: float) -> bool:
        """Return whether every reading up to a time, and for `SLACK` beyond, shows another as alive."""
        reads = self.reads_before(until + SLACK)
        return bool(reads) and all(other.node in read.alive for read in reads)

    def trusted(self, other: Process, start: float, end: float) -> bool:
        """Return whether every reading and event around an interval shows another process as alive."""
        first = bisect_left(self.reads, start, key=attrgetter("time")) - 1
        last = bisect_right(self.reads, end, key=attrgetter("began"))
        if first < 0 or last == len(self.reads):
            return False
        if any(other.node not in read.alive for read in self.reads[first : last + 1]):
            return False
        # A suspicion between two readings shows only as an event, which is recorded a little later.
        until = self.reads[last].time + SLACK
        until += self.paused(start, until + MAX_PAUSE)
        doubts = self._node_events.get(other.node, Lines([]))["event"]
        return until < min(self.stopping, self.reads[-1].time) and not any(
            start <= line.time <= until for line in doubts
        )

    def doubted(self, other: Process, start: float, end: float) -> bool:
        """Return whether a reading or an event in an interval shows another process as not alive."""
        events = self._node_events.get(other.node, Lines([]))["event"]
        doubts = [line for line in events if line.type in ("NodeSuspected", "NodeFailed")]
        doubts += [read for read in self.reads if other.node not in read.alive]
        return any(max(start, self.met(other)) <= line.time <= end for line in doubts)

    def met(self, other: Process) -> float:
        """Return when it first learnt of another process's node."""
        return self._node_events.get(other.node, Lines([])).first("event")

    def first_saw(self, other: Process) -> float:
        """Return when a reading first showed another process as alive. Events omit those met at its start."""
        return next((read.time for read in self.reads if other.node in read.alive), inf)

    def writes(self, group: str, member: str) -> list[Operation]:
        """Return the joins, updates and leaves that may have applied to one of its members."""
        own = (
            operation
            for operation in self.operations.values()
            if operation.action in ("join", "update", "leave") and operation.member == member
        )
        return [operation for operation in own if operation.group == group and not operation.has_raised]


class Run:
    """One call of a job's function for a shard or key."""

    def __init__(self, process: Process, lines: Lines) -> None:
        [self.start] = lines["run"]
        self.process, self.lines = process, lines.flat()
        self.job: str = self.start.job
        self.part: Part = self.start.part
        self.token: int = self.start.token
        self.began, self.loaded = self.start.time, lines.first("loaded")
        self.ended = min(lines.first("ended"), process.lines.first("SIGKILL", "exit"))
        self.ending = min(lines.first("ending"), self.ended)
        """When its cleanup began."""
        self.is_rejected = any(line.is_rejected for line in lines["ending"])

    def __str__(self) -> str:
        return f"part {self.part} of job {self.job!r} on {self.process.id}"


class Request:
    """A call of `ask`, or of `ask_owner` if `call.job` is set."""

    def __init__(self, lines: Lines) -> None:
        [self.call] = lines["ask"]
        self.lines = lines.flat()
        self.result = next(iter(lines["asked"]), None)
        self.handlers = lines["serve"]
        """The start of each handler."""
        self.returned, self.served = lines.first("asked"), lines.first("served")


class FaultSpan(NamedTuple):
    name: str
    text: str
    began: float
    ended: float


class History:
    """Everything that was recorded up to `end`."""

    def __init__(self, lines: Sequence[Line], end: float) -> None:
        lines = [line for line in lines if line.time <= end]
        self.lines = Lines(lines)
        self.settings = Settings(**{"version": 1} | self.lines["settings"][0].settings)
        self.began, self.calm, self.end = self.lines.first("settings"), self.lines.first("calm"), end
        by_process = defaultdict(list)
        for line in lines:
            by_process[getattr(line, "process", line.author)].append(line)
        self.by_id = {name: Process(Lines(own)) for name, own in by_process.items() if name != NEMESIS}
        self.processes = list(self.by_id.values())
        self.runs = {
            run: Run(self.by_id[own["run"][0].author], own)
            for run, own in self.lines.grouped("run", "run", "loaded", "ending", "ended").items()
        }
        self.by_part: dict[tuple[str, Part], list[Run]] = {
            (job, part): [] for job in PARTS for part in PARTS[job]
        }
        for run in self.runs.values():
            self.by_part[run.job, run.part].append(run)
        self.requests = list(
            map(Request, self.lines.grouped("request", "ask", "serve", "served", "asked").values())
        )
        self.faults = [
            FaultSpan(
                own["fault"][0].fault,
                (own["detail"] or own["fault"])[0].text,
                own.first("fault"),
                own.first("healed"),
            )
            for own in self.lines.grouped("number", "fault", "detail", "healed").values()
        ]

    def predates_0_8(self, process: Process) -> bool:
        """Return whether a process ran a release before 0.8.0, whose known faults the checks excuse."""
        return process.is_old and self.settings.version < 5

    @classmethod
    def load(cls, folder: Path) -> History:
        """Read a saved history. Raises `IncompleteHistory`."""
        try:
            lines = read_journals(folder)
            if (end := Lines(lines).first("end")) < inf:
                return cls(lines, end)
            cause = f"it has no {NEMESIS}.jsonl with an end"
        except (AttributeError, LookupError, TypeError, ValueError) as error:
            cause = f"a journal is damaged or missing ({error})"
        raise IncompleteHistory(f"{cause}; record it again")

    @property
    def warnings(self) -> list[Line]:
        """The log records at WARNING and above."""
        return [line for line in self.lines["log"] if line.level not in ("DEBUG", "INFO")]

    def runs_of(self, process: Process, job: str) -> list[Run]:
        return [run for run in self.runs.values() if run.process is process and run.job == job]

    def faults_near(self, *times: float) -> list[FaultSpan]:
        """Return the faults that were active at any of these times, or shortly before."""
        return [
            fault
            for fault in self.faults
            if any(fault.began <= time <= fault.ended + AFTERMATH for time in times)
        ]

    def handovers(self, *jobs: str) -> list[tuple[Run, Run]]:
        """Return the successive runs of each part of these jobs that have different owners."""
        pairs = (pair for job in jobs for part in PARTS[job] for pair in pairwise(self.by_part[job, part]))
        return [(first, second) for first, second in pairs if first.process is not second.process]

    def were_in_touch(self, first: Run, second: Run) -> bool:
        """Return whether the owners of two successive runs had met, and neither suspected the other."""
        one, other = first.process, second.process
        if one is other:
            return True
        # A starting or stopping process records too little to prove trust, which only faults put in doubt.
        if self.was_undisturbed(second.began):
            reads = other.reads_after(second.began - SLACK)
            return any(read.time < second.began and one.node in read.alive for read in reads)
        spans = [
            (run.began - SLACK - run.process.paused(run.began - MAX_PAUSE, run.began), run.began)
            for run in (first, second)
        ]
        return all(one.trusted(other, *span) and other.trusted(one, *span) for span in spans)

    def was_undisturbed(self, time: float) -> bool:
        """Return whether all faults around a time were graceful, and nobody was suspected."""
        events = (event for event in self.lines["event"] if time - AFTERMATH < event.time < time + SLACK)
        is_graceful = all(fault.name in GRACEFUL_FAULTS for fault in self.faults_near(time))
        return is_graceful and not any(event.type in ("NodeSuspected", "NodeFailed") for event in events)

    def clocks_agreed(self, until: float) -> bool:
        return not any(fault.name == "clock" and fault.began < until for fault in self.faults)


def covered(spans: Iterable[Span], start: float, end: float) -> float:
    """Return how much of an interval some sorted spans cover. They may overlap."""
    total = 0.0
    for began, ended in spans:
        total += max(0, min(ended, end) - max(began, start))
        start = max(start, ended)
    return total
