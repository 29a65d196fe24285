"""Times operations and programs in alternating rounds, so that a change in load affects all of them."""

import asyncio
import subprocess
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import product
from typing import Any

from sims.interfaces.rows import CPU, ELAPSED, Row
from sims.processes.cluster import WORKER_TIMEOUT, WorkerFailed

SIZES = ("small", "usual", "large")
MAX_BATCH_SECONDS = 0.2
"""A batch stops growing at this elapsed time, even if it mostly waits."""

Batch = Callable[[int], object]
"""Repeats an operation the given number of times."""
Run = Callable[[Coroutine[Any, Any, Any]], Any]
"""Runs a coroutine in an event loop, and returns its result."""


@dataclass(frozen=True, slots=True)
class Extent:
    """How much a run measures."""

    size: str
    rounds: int

    def choose[T](self, small: T, usual: T, large: T) -> T:
        return (small, usual, large)[SIZES.index(self.size)]


class Timings:
    """The seconds that each named operation took in each round."""

    def __init__(self) -> None:
        self._samples: dict[tuple[str, str], list[float]] = defaultdict(list)

    def add(self, name: str, cpu: float, elapsed: float) -> None:
        self._samples[name, CPU].append(cpu)
        self._samples[name, ELAPSED].append(elapsed)

    def row(self, what: str, ours: str, baseline: str, measure: str = CPU) -> Row:
        return Row(what, measure, self._samples[ours, measure], baseline, self._samples[baseline, measure])


def cpu_time_of(pids: Iterable[int]) -> float:
    """Return the CPU seconds of processes, from the clocks that Linux's clock_getcpuclockid(3) gives."""
    return sum(time.clock_gettime(~pid << 3 | 2) for pid in pids)


def time_once(operation: Callable[[], object], pids: Sequence[int] = ()) -> tuple[float, float]:
    """Return the CPU seconds of all threads of this process and of `pids`, and the elapsed seconds."""
    used, started_at = cpu_time_of(pids) + time.process_time(), time.perf_counter()
    operation()
    return time.process_time() + cpu_time_of(pids) - used, time.perf_counter() - started_at


def compare(
    batches: Mapping[str, Batch], rounds: int, pids: Sequence[int] = (), seconds: float = 0.01
) -> Timings:
    """Time one operation of each kind, in batches that take at least `seconds` of CPU time."""

    def time_batch(name: str, count: int) -> tuple[float, float]:
        return time_once(lambda: batches[name](count), pids)

    def find_count(name: str) -> int:
        batches[name](1)  # the first operation includes imports and connections
        count = 1
        while True:
            cpu, elapsed = time_batch(name, count)
            if cpu >= seconds or elapsed >= MAX_BATCH_SECONDS:
                return count
            count *= 2

    counts = {name: find_count(name) for name in batches}
    timings = Timings()
    for _, (name, count) in product(range(rounds), counts.items()):
        cpu, elapsed = time_batch(name, count)
        timings.add(name, cpu / count, elapsed / count)
    return timings


def looped(function: Callable[[], object]) -> Batch:
    def batch(count: int) -> None:
        for _ in range(count):
            function()

    return batch


def awaited(run: Run, function: Callable[[], Awaitable[object]], tasks: int = 1) -> Batch:
    """Return a batch in which each of several tasks awaits `function()` repeatedly."""

    async def repeat(count: int) -> None:
        for _ in range(count):
            await function()

    async def batch(count: int) -> None:
        await asyncio.gather(*(repeat(count) for _ in range(tasks)))

    return lambda count: run(batch(count))


def compare_programs(programs: Mapping[str, Sequence[str]], rounds: int) -> Timings:
    """Time each program from `exec` until its first output."""
    timings = Timings()
    for _, (name, command) in product(range(rounds), programs.items()):
        started_at = time.perf_counter()
        with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE) as program:
            assert program.stdout is not None
            program.stdout.read(1)
            timings.add(name, cpu_time_of([program.pid]), time.perf_counter() - started_at)
            program.communicate(timeout=WORKER_TIMEOUT)
        if program.returncode:
            raise WorkerFailed(f"the program {name!r} exited with status {program.returncode}")
    return timings


def wait_until(condition: Callable[[], object], what: str, interval: float = 0.02) -> None:
    deadline = time.monotonic() + WORKER_TIMEOUT
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited {WORKER_TIMEOUT:g} s for {what}")
        time.sleep(interval)
