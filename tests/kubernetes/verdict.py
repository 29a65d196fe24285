"""Reconstructs from the logs of examples/kubernetes/worker.py who ran each shard, and finds the faults."""

import math
import re
from collections import Counter
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path

SHARDS = 16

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
    ended_at: float = math.inf
    failure: str | None = None

    def find_failure(self):
        match = _PROCESS_FAILURE.search(self.log.read_text())
        return match[0] if match else self.failure


@dataclass
class Run:
    """One run of a shard, including its cleanup."""

    shard: int
    process: tuple[str, str]
    start: float
    end: float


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
                case "stopped shard":
                    latest_runs[pid, subject].end = at

    def is_balanced(self, processes):
        """Return whether every shard runs once, and that many processes have even shares."""
        running = [run for run in self._runs if run.end == math.inf]
        shares = Counter(run.process for run in running).values()
        is_complete = sorted(run.shard for run in running) == list(range(SHARDS))
        return is_complete and len(shares) == processes and max(shares) - min(shares) <= 1

    def longest_idle(self, since, until):
        """Return the longest time in this period for which some shard had no run."""
        idle_since, longest = [since] * SHARDS, 0
        for run in sorted(self._runs, key=lambda run: run.start):
            longest = max(longest, run.start - idle_since[run.shard])
            idle_since[run.shard] = max(idle_since[run.shard], run.end)
        return max(longest, until - min(idle_since))

    def faults(self):
        """Describe every overlap, false leave and failed container."""
        return [*self._overlaps(), *self._false_leaves(), *self._failures()]

    def _overlaps(self):
        last_to_end = {}
        for run in sorted(self._runs, key=lambda run: run.start):
            earlier = last_to_end.setdefault(run.shard, run)
            if earlier is not run and run.start < earlier.end:
                yield f"overlap: {run.process[0]} started shard {run.shard} while {earlier.process[0]} ran it"
            if run.end > earlier.end:
                last_to_end[run.shard] = run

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
