"""What jobs without a majority lease guarantee under network faults. Times are those of `Config.lan()`."""

from collections.abc import Iterator
from itertools import combinations, pairwise
from math import inf

from sims.nemesis.history import AFTERMATH, SLACK, FaultSpan, History, Process, Run, Violation
from sims.nemesis.settings import KEYED, MIXED_QUORUM_VERSION, PLAIN, QUORUM_VERSION

LEASE, DRAIN_TIMEOUT, GRACE = 12.0, 10.0, 2.0
"""How long a node keeps its runs without answers, may then clean up, and seeks its peers after a pause."""
HANDOVER = 2.6
TAKEOVER = LEASE + DRAIN_TIMEOUT + 2 * HANDOVER + SLACK
"""The claims of a dead owner end, and one handover may be wasted."""
CONNECTING = 4.0
"""Seconds after its first reading by which a worker has connections to its peers, after one retry."""
CLEAN_CUTS = "partition", "isolate", "unplug"
"""Faults that divide the hosts into sides, and do nothing else."""


def runs_once(history: History) -> Iterator[Violation]:
    """No fault runs a shard or key twice, and a lost owner cancels `drain_timeout` before its successor."""
    first_version = MIXED_QUORUM_VERSION if history.settings.is_mixed else QUORUM_VERSION
    if history.settings.version < first_version:
        return
    for (job, _), runs in history.by_part.items():
        if job not in (PLAIN, KEYED):
            continue
        for first, second in combinations(runs, 2):
            # `single_owner` judges the other overlaps.
            is_overlap = second.began < first.ended and not history.were_in_touch(first, second)
            if is_overlap and not _is_excepted(history, first, second):
                yield Violation(f"{first} also runs on {second.process.id}", *first.lines, second.start)
        for first, second in pairwise(runs):
            if _leaves_no_time(first, second) and not _is_excepted(history, first, second):
                yield Violation(f"{first} has no time for its cleanup", *first.lines, second.start)


def takeovers(history: History) -> Iterator[Violation]:
    """While most hosts agree on who is alive, each of their shards runs within 29.2 s."""
    if history.settings.version < QUORUM_VERSION:
        return
    for side, began, ended in _steady_majorities(history):
        for (job, part), runs in history.by_part.items():
            # A shard that has raised has a backoff, and an owner that has raised a penalty.
            if job == PLAIN and not any(run.is_rejected and run.began < ended for run in runs):
                own = (run for run in runs if run.process in side)
                if not any(run.began <= began + TAKEOVER and began < run.ended for run in own):
                    earlier = [run for run in runs if run.began < began]
                    text = f"part {part} of job {job!r} is idle from {began - history.began:.1f} s"
                    yield Violation(text, *(line for run in earlier[-1:] for line in run.lines))


def _leaves_no_time(first: Run, second: Run) -> bool:
    """Return whether a run was cancelled too late, by a process that its successor had given up for dead."""
    if not first.ended <= second.began < min(first.ending + DRAIN_TIMEOUT - SLACK, first.process.stopping):
        return False
    events = second.process.events_about(first.process, until=second.began + SLACK)
    return bool(events) and events[-1].type == "NodeFailed" and events[-1].time < first.ending


def _is_excepted(history: History, first: Run, second: Run) -> bool:
    """Return whether one of the manual's exceptions applies. No fault begins late enough to regroup."""
    # The lease of a paused owner ends late, and a paused successor may start what it was granted before.
    since = second.began - DRAIN_TIMEOUT - GRACE - SLACK
    pauses = (*first.process.injected_pauses, *second.process.injected_pauses)
    if any(began < second.began and since < ended for began, ended in pauses):
        return True
    # Whoever has seen such a run may succeed it, so this exception passes on to the later runs.
    blind = _blind_processes(history, second.began)
    runs = history.by_part[second.job, second.part]
    return (
        any(run.process in blind and run.began <= second.began for run in runs)
        or _has_new_hosts(history, first.process, second)
        or _has_new_hosts(history, second.process, first)
        or _mistook_rejection(history, first, second)
    )


def _disturbed_since(history: History, time: float) -> float:
    """Return when the faults around a time began, including those whose aftermath they continue."""
    for fault in sorted(history.faults, key=lambda one: one.ended, reverse=True):
        if fault.began < time <= fault.ended + AFTERMATH:
            time = fault.began
    return time


def _blind_processes(history: History, time: float) -> list[Process]:
    """Return the recent processes that began their first run without having met an informed worker."""
    since, blind = _disturbed_since(history, time), list[Process]()
    for process in history.processes:
        first_run = process.lines.first("run")
        if since - AFTERMATH <= process.start.time and first_run < inf:
            has_informant = any(
                other.has_jobs
                and other not in blind
                and other.lines.first("started") + SLACK < process.lines.first("started")
                and process.kept_in_view(other, first_run)
                for other in history.processes
            )
            if not has_informant and process not in history.processes[: history.settings.workers]:
                blind.append(process)
    return blind


def _has_new_hosts(history: History, keeper: Process, run: Run) -> bool:
    """Return whether a run began on a majority with a host that another side, of half, did not count."""
    taker, time = run.process, run.began
    taking, keeping = taker.alive_at(time), keeper.alive_at(time)
    added = [
        one
        for one in history.processes[history.settings.workers :]
        if one.node in taking - keeping and keeper.first_saw(one) >= time - LEASE - DRAIN_TIMEOUT
    ]
    up = [one for one in history.processes if one.start.time < time < one.stopping]
    taker_knew = sum(taker.first_saw(one) <= time for one in up)
    keeper_knew = sum(keeper.first_saw(one) <= time for one in up if one not in added)
    # A lease that lasts into the time for its cleanup rests on earlier answers.
    answered = max(keeping, keeper.alive_at(time - DRAIN_TIMEOUT - SLACK), key=len)
    return bool(added) and 2 * len(taking) > taker_knew and 2 * len(answered) >= keeper_knew


def _mistook_rejection(history: History, first: Run, second: Run) -> bool:
    """Return whether a process without a connection may have taken a firewall's closed ports for exits."""
    since = _disturbed_since(history, second.began)
    rejections = [one for one in history.faults if one.name == "reject" and since <= one.began < second.began]
    if history.settings.config.get("connections") == 0:
        return bool(rejections)
    # A process passes the exits that it has seen on to new ones, and its runs on to its side.
    return any(
        _lacked_connections(history, process, fault) for fault in rejections for process in history.processes
    )


def _lacked_connections(history: History, process: Process, fault: FaultSpan) -> bool:
    """Return whether a process started too shortly before a fault, or during the faults that led up to it."""
    since = _disturbed_since(history, fault.began)
    return since - CONNECTING < process.lines.first("read") < fault.ended


def _steady_majorities(history: History) -> Iterator[tuple[list[Process], float, float]]:
    """Yield each majority whose processes see only each other for `TAKEOVER`, with that time's limits."""
    hosts = history.settings.workers + sum(
        fault.name in ("replace", "reschedule", "surge") for fault in history.faults
    )
    changes = {time for fault in history.faults for time in (fault.began, fault.ended) if time < history.end}
    for start, end in pairwise(sorted({history.began, *changes, history.end})):
        active = [fault for fault in history.faults if fault.began <= start < fault.ended]
        if len(active) > 1 or any(fault.name not in CLEAN_CUTS for fault in active):
            continue
        up = [one for one in history.processes if one.start.time < end < one.stopping]
        views = {one: read.alive for one in up for read in one.reads_before(end)[-1:]}
        for alive in {tuple(view) for view in views.values()}:
            side = [one for one, view in views.items() if tuple(view) == alive]
            if len(side) == len(alive) and 2 * len(side) > hosts and any(one.has_jobs for one in side):
                began = max(start, *(one.last_node_event(end) for one in side))
                if began + TAKEOVER < end:
                    yield side, began, end
