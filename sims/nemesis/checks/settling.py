"""The state that must follow once faults and changes have stopped."""

from collections.abc import Iterator
from itertools import product
from math import inf

from sims.nemesis.checks.membership import JOINED
from sims.nemesis.history import History, Process, Run, Violation
from sims.nemesis.settings import CHURN, DIRECTORY, GROUPS, KEYED, PAIRED, PARTS, SHARDS


def final_members(history: History) -> Iterator[Violation]:
    """In the end, every operation has returned, and all getters agree with the operations."""
    survivors = _survivors(history)
    for process in survivors:
        for operation in process.operations.values():
            if operation.returned == inf:
                yield Violation(f"a call to {operation.action} never returns", *operation.lines)
    for process, group in product(survivors, GROUPS):
        read, reference = process.reads[-1], survivors[0].reads[-1]
        members = read.groups.get(group, {})
        if read.groups.get(group) != reference.groups.get(group):
            yield Violation(f"the views of {group!r} differ", reference, read)
        elif members != (expected := dict(_expected_members(history, group, set(members)))):
            yield Violation(f"the operations on {group!r} give {expected}", read)


def final_events(history: History) -> Iterator[Violation]:
    """In the end, the callbacks and the last view agree with the getters."""
    for process, group in product(_survivors(history), GROUPS):
        read, views = process.reads[-1], process.lines["view"][-1:]
        members = read.groups.get(group, {})
        last = {event.member: event for event in process.lines["callback"] if event.group == group}
        initial = {
            member for line in process.lines["unwatched"] if line.group == group for member in line.members
        }
        reported = initial - set(last) | {member for member, event in last.items() if event.type == JOINED}
        if reported != set(members):
            yield Violation(f"the callbacks of {group!r} give {sorted(reported)}", *last.values(), read)
        if group == CHURN and [(view.members, view.converged) for view in views] != [(members, True)]:
            yield Violation(f"the last view of {group!r} is outdated or has not converged", *views, read)


def final_directories(history: History) -> Iterator[Violation]:
    """In the end, each directory that slow callbacks keep equals the group, capabilities included."""
    for process, group, kind in product(_survivors(history), GROUPS, (DIRECTORY, PAIRED)):
        if history.settings.version < (4 if process.is_old else 2):
            continue
        # Every worker ends in WORK, so a directory without any callback fails.
        last = [line for line in process.lines[kind] if line.group == group][-1:]
        kept, members = last[0].members if last else {}, process.reads[-1].groups.get(group, {})
        if kind == PAIRED:  # it gets no updates, but must have a value of each member's current process
            kept, members = ({name: writer for name, (writer, _) in each.items()} for each in (kept, members))
        if kept != members:
            yield Violation(f"{process.id} keeps {kept} for {group!r} ({kind})", *last, process.reads[-1])


def final_owners(history: History) -> Iterator[Violation]:
    """In the end, each shard and key runs exactly once, and `runners` names its member."""
    for (job, part), runs in history.by_part.items():
        if _is_fenced_off(history, runs):
            continue
        running = [run for run in runs if run.ended == inf]
        if len(running) != 1:
            lines = (line for run in running or runs[-1:] for line in run.lines)
            yield Violation(f"part {part} of job {job!r} has {len(running)} owners", *lines)
        elif job != KEYED:
            for read in (process.reads[-1] for process in _survivors(history)):
                if read.runners[job].get(str(part)) != running[0].process.name:
                    yield Violation(f"`runners` misses {running[0]}", running[0].start, read)


def final_service(history: History) -> Iterator[Violation]:
    """In the end, every worker has started, is ready, and gets replies from the owners of each job."""
    jobs = [
        job
        for job in SHARDS
        if not any(_is_fenced_off(history, history.by_part[job, part]) for part in PARTS[job])
    ]
    answered = {
        (request.call.author, request.call.job)
        for request in history.requests
        if request.call.time > history.calm and request.result is not None
        if any(isinstance(outcome, list) for _, outcome in request.result.outcomes)
    }
    for process in history.processes:
        if process.stopping == inf and not process.reads:
            yield Violation(f"{process.id} has not started", process.start)
    for process, job in product((one for one in _survivors(history) if one.has_jobs), jobs):
        # The penalty for an exception can outlast the history.
        has_raised = any(run.is_rejected for run in history.runs_of(process, job))
        lacks_share = process.is_old and history.settings.version == 1
        if not (job in process.reads[-1].ready or lacks_share or has_raised):
            yield Violation(f"{process.id} is not ready for job {job!r}", process.reads[-1])
        if (process.id, job) not in answered:
            yield Violation(f"{process.id} gets no reply from job {job!r}", *process.lines["asked"][-3:])


def _survivors(history: History) -> list[Process]:
    return [process for process in history.processes if process.stopping == inf and process.reads]


def _expected_members(history: History, group: str, present: set[str]) -> Iterator[tuple[str, list[object]]]:
    """Yield each member with its last value. One whose join an eviction may have observed can be absent."""
    operations = [operation for process in history.processes for operation in process.operations.values()]
    applied = [operation for operation in operations if operation.group == group and not operation.has_raised]
    members = ((process, member) for process in _survivors(history) for member in process.members)
    for process, member in members:
        if (writes := process.writes(group, member)) and writes[-1].action != "leave":
            joined = max((write.began for write in writes if write.action == "join"), default=0)
            may_be_evicted = any(other.target == member and other.returned > joined for other in applied)
            if member in present or not may_be_evicted:
                yield member, [process.id, writes[-1].number]


def _is_fenced_off(history: History, runs: list[Run]) -> bool:
    """Return whether the store rejects a part's runs after a clock jump, as the manual says it can."""
    return not history.clocks_agreed(inf) and any(run.token > runs[-1].token for run in runs)
