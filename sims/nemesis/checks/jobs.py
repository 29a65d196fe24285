"""The guarantees of docs/jobs.md."""

from collections.abc import Iterator
from itertools import combinations, pairwise, product

from sims.nemesis.history import SLACK, THREAD_DELAY, History, Run, Violation
from sims.nemesis.settings import KEYED, MAJORITY, MAX_CLEANUP, PLAIN, SHARDS


def single_owner(history: History) -> Iterator[Violation]:
    """A shard or key runs twice only if one owner suspected the other, or had not met it."""
    for first, second in _pairs(history, PLAIN, KEYED):
        if second.began < first.ended and history.were_in_touch(first, second):
            yield Violation(f"{first} also runs on {second.process.id}", *first.lines, second.start)


def majority_lease(history: History) -> Iterator[Violation]:
    """With a majority, a shard never runs twice, unless a pause and the cleanup outlast `cleanup`."""
    lease, cleanup = history.settings.lease, history.settings.cleanup
    for first, second in _pairs(history, MAJORITY):
        if second.began < first.ended:
            paused = max(
                run.process.paused(second.began - lease - cleanup, second.began) for run in (first, second)
            )
            if first.process is second.process or paused + MAX_CLEANUP + THREAD_DELAY < cleanup:
                yield Violation(f"{first} also runs on {second.process.id}", *first.lines, second.start)


def token_order(history: History) -> Iterator[Violation]:
    """A later run has a higher fencing token, under the conditions in docs/internals/jobs.md."""
    for first, second in _pairs(history, *SHARDS):
        is_repeated = first.process is second.process and second.token == first.token
        if second.token <= first.token and not is_repeated and _is_order_promised(history, first, second):
            yield Violation(f"the token of {second} is too low", first.start, second.start)


def drains(history: History) -> Iterator[Violation]:
    """A drain takes no new shards. Its calls return after the last cleanup, and soon after the deadline."""
    for drain, job in product(history.lines["drain"], SHARDS):
        process = history.by_id[drain.author]
        if not process.has_jobs:
            continue
        returns = [line for line in process.lines["drained"] if line.job == job]
        returned = min([process.stopping, history.end, *(line.time for line in returns)])
        began = max(drain.time, process.lines.first("started"))
        if process.awake(began, returned) > drain.deadline + 2 * SLACK:
            yield Violation(f"the call for job {job!r} outlasts the deadline", drain, *returns)
        for run in history.runs_of(process, job):
            if returned < min(run.ended, process.stopping, history.end):
                yield Violation(f"{run} outlasts its call", *run.lines, *returns)
            # A key that raises restarts within its shard.
            if job != KEYED and process.awake(drain.time, run.began) > SLACK:
                yield Violation(f"{run} starts during a drain", drain, run.start)


def readiness(history: History) -> Iterator[Violation]:
    """A member does not become ready while all of its shards are loading, and is ready until it drains."""
    for process in history.processes:
        runs = history.runs_of(process, PLAIN)
        reads = [read for read in process.reads if read.time < process.stopping]
        for before, read in pairwise(reads):
            if set(before.ready) - set(read.ready) and read.time + SLACK < process.lines.first("drain"):
                yield Violation(f"{process.id} is no longer ready", before, read)
            if PLAIN in set(read.ready) - set(before.ready) and all(run.loaded > read.time for run in runs):
                for run in runs:
                    if process.awake(run.began, read.began) > THREAD_DELAY and run.ending > read.time + SLACK:
                        yield Violation(f"{run} is still loading", *run.lines, read)


def _pairs(history: History, *jobs: str) -> Iterator[tuple[Run, Run]]:
    """Yield every two runs of one part, the earlier one first."""
    for (job, _), runs in history.by_part.items():
        if job in jobs:
            yield from combinations(runs, 2)


def _is_order_promised(history: History, first: Run, second: Run) -> bool:
    if first.job != MAJORITY:
        is_successor = first.ended < second.began and history.were_in_touch(first, second)
        return history.clocks_agreed(second.began) and is_successor
    # A run that was paused before its first line is older than it seems.
    if second.process.awake(first.began, second.began) < SLACK and second.process.paused(
        first.began - SLACK, second.began
    ):
        return False
    restarts = history.lines["start"][history.settings.workers :]
    return history.clocks_agreed(second.began) or all(line.time > second.began for line in restarts)
