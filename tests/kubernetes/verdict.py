"""Reconstructs from the logs of examples/kubernetes/worker.py who ran each shard, and finds the faults."""

import math
import re
from collections import Counter
from dataclasses import dataclass
from datetime import UTC, datetime
from itertools import pairwise
from pathlib import Path

SHARDS = 16
MAX_MOVES = 2
MAX_STARTS_PER_SHARD = 1.1
MAX_DOWN = 1.5 * MAX_MOVES
MAX_IDLE_SECONDS = 10
"""Longer than failure detection, but shorter than the 22 s for which a lost machine keeps its shards."""

_WORKER_LINE = re.compile(r"^(\S+ \S+) (\d+) worker INFO (\w+ \w+) (\S+).*\n", re.MULTILINE)
_PROCESS_FAILURE = re.compile(
    r"Application startup failed|on_ready function failed|Child process \[\d+\] died"
)
"""uvicorn replaces a failed worker process, so its container need not exit."""


@dataclass
class PodRecord:
    """What the kubelet knows about a pod. Times are Unix times."""

    log: Path
    stopping_at: float = math.inf
    silent_at: float = math.inf
    """When its HTTP server first failed to answer after SIGTERM."""
    ended_at: float = math.inf
    is_killed: bool = False
    """Whether a scenario has sent SIGKILL on purpose, so that no cleanup can run."""
    failure: str | None = None

    def find_failure(self):
        match = _PROCESS_FAILURE.search(self.log.read_text())
        return match[0] if match else self.failure


@dataclass
class Run:
    """One run of a shard, including its load and its cleanup."""

    shard: int
    process: tuple[str, str]
    start: float
    end: float
    loaded_at: float = math.inf
    stopping_at: float = math.inf
    has_cleaned_up: bool = False

    def exists(self, at):
        return self.start <= at < self.end

    def serves(self, at):
        return self.loaded_at <= at < min(self.stopping_at, self.end)


@dataclass
class Cost:
    """What a period cost the shards. A shard is down from its cancellation until it has loaded again."""

    starts_per_shard: float
    peak_down: int
    longest_down: float
    longest_idle: float
    """Seconds for which a shard had no run. Unlike downtime, it omits loads, which a new pod can restart."""
    longest_stop: float
    """Seconds from SIGTERM to a pod's exit."""

    def __str__(self):
        return (
            f"{self.starts_per_shard:.2f} starts per shard, {self.peak_down} down at once, "
            f"longest downtime {self.longest_down:.1f} s, longest idle {self.longest_idle:.2f} s, "
            f"longest stop {self.longest_stop:.0f} s"
        )

    def missed_goals(self, is_planned):
        """Describe each missed goal. A kill is not planned, and takes all of a pod's shards down at once."""
        if self.longest_idle > MAX_IDLE_SECONDS:
            yield f"a shard was idle for more than {MAX_IDLE_SECONDS} s"
        if not is_planned:
            return
        if self.starts_per_shard > MAX_STARTS_PER_SHARD:
            yield f"more than {MAX_STARTS_PER_SHARD} starts per shard"
        if self.peak_down > MAX_DOWN:
            yield f"more than {MAX_DOWN:g} shards down at once"


class History:
    """The runs, members and leaves in the logs of some pods."""

    def __init__(self, pods):
        self._pods = pods
        self._runs = []
        self._pod_of_member = {}
        self._leaves = []
        for pod in pods:
            self._read(pod)

    def _read(self, pod):
        latest_runs = {}
        for timestamp, pid, event, subject in _WORKER_LINE.findall(pod.log.read_text()):
            at = datetime.fromisoformat(timestamp).replace(tzinfo=UTC).timestamp()
            match event:
                case "joined as":
                    self._pod_of_member[subject] = pod
                case "lost member":
                    self._leaves.append((at, subject, pod))
                case "started shard":
                    latest_runs[pid, subject] = Run(int(subject), (pod.log.stem, pid), at, pod.ended_at)
                    self._runs.append(latest_runs[pid, subject])
                case "loaded shard":
                    latest_runs[pid, subject].loaded_at = at
                case "stopping shard":
                    latest_runs[pid, subject].stopping_at = at
                case "stopped shard":
                    latest_runs[pid, subject].end = at
                    latest_runs[pid, subject].has_cleaned_up = True

    def is_balanced(self, processes):
        """Return whether every shard is loaded once, and that many processes have even shares."""
        running = [run for run in self._runs if run.loaded_at < min(run.stopping_at, run.end) == math.inf]
        shares = Counter(run.process for run in running).values()
        is_complete = sorted(run.shard for run in running) == list(range(SHARDS))
        return is_complete and len(shares) == processes and max(shares) - min(shares) <= 1

    def count_starts(self, since):
        return sum(run.start >= since for run in self._runs)

    def cost(self, since, now):
        peak_down, longest_down = self._gaps(Run.serves, since, now)
        _, longest_idle = self._gaps(Run.exists, since, now)
        stops = [pod.ended_at - pod.stopping_at for pod in self._pods if since <= pod.ended_at <= now]
        starts = self.count_starts(since) / SHARDS
        return Cost(starts, peak_down, longest_down, longest_idle, max(stops, default=0))

    def _gaps(self, covers, since, now):
        """Return the most shards at once that no run `covers`, and the longest such time of one shard."""
        changes = {at for run in self._runs for at in (run.start, run.loaded_at, run.stopping_at, run.end)}
        missing_since, peak, longest = {}, 0, 0
        for start, end in pairwise([since, *sorted(at for at in changes if since < at < now), now]):
            missing = set(range(SHARDS)) - {run.shard for run in self._runs if covers(run, start)}
            missing_since = {shard: missing_since.get(shard, start) for shard in missing}
            peak = max(peak, len(missing))
            longest = max(longest, end - min(missing_since.values(), default=end))
        return peak, longest

    def faults(self):
        """Describe every overlap, missed cleanup, early server stop, false leave and failed container."""
        return [*self._overlaps(), *self._bad_stops(), *self._false_leaves(), *self._failures()]

    def _overlaps(self):
        last_to_end = {}
        for run in sorted(self._runs, key=lambda run: run.start):
            earlier = last_to_end.setdefault(run.shard, run)
            if earlier is not run and run.start < earlier.end:
                yield f"overlap: {run.process[0]} started shard {run.shard} while {earlier.process[0]} ran it"
            if run.end > earlier.end:
                last_to_end[run.shard] = run

    def _bad_stops(self):
        for pod in self._pods:
            if pod.is_killed:
                continue
            ended = [run for run in self._runs if run.process[0] == pod.log.stem and run.end < math.inf]
            if shards := [run.shard for run in ended if not run.has_cleaned_up]:
                yield f"missed cleanup: {pod.log.stem} ended with shards {shards}"
            elif shards := [run.shard for run in ended if run.end > pod.silent_at]:
                yield f"early server stop: {pod.log.stem} did not answer while it ran shards {shards}"

    def _false_leaves(self):
        for at, member, observer in self._leaves:
            pod = self._pod_of_member.get(member)
            # The log truncates times to milliseconds.
            if pod and at + 0.001 < pod.stopping_at:
                yield f"false leave: {observer.log.stem} lost the running member {member}"

    def _failures(self):
        for pod in self._pods:
            if failure := pod.find_failure():
                yield f"failed container: {pod.log.stem}: {failure}"
