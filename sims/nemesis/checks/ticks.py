"""The guarantee of docs/jobs.md#periodic-jobs."""

import re
from collections.abc import Iterator
from itertools import combinations, pairwise
from math import inf

from sims.nemesis.history import AFTERMATH, SLACK, FaultSpan, History, Process, Violation
from sims.nemesis.journal import Line
from sims.nemesis.settings import GRACEFUL_FAULTS, MIXED_PERIODIC_VERSION, PERIOD, PERIODIC_VERSION, WORK

MAX_SKEW = 300
"""Seconds by which a clock may be wrong without repeating a tick."""
KEEP_NEWS = (*GRACEFUL_FAULTS, "slow_load", "kill", "clock")
"""The faults that do not keep a living owner from reporting a run."""


def ticks_once(history: History) -> Iterator[Violation]:
    """A complete tick runs again only if its end went unheard, and no tick is skipped without a fault."""
    ends = {line.run: line for line in history.lines["ticked"]}
    for first, second in combinations(history.lines["tick"], 2):
        end = ends.get(first.run)
        if first.tick == second.tick and end is not None and not _may_repeat(history, end, second):
            yield Violation(f"{second.author} repeats a tick", first, end, second)
    for first, second in pairwise(history.lines["tick"]):
        if second.time - first.time > 2 * PERIOD + SLACK and _could_run(history, first.time, second.time):
            yield Violation("ticks are skipped", first, second)


def final_ticks(history: History) -> Iterator[Violation]:
    """In the end, the latest tick has run."""
    if any(one.stopping == inf for one in _find_callers(history)):
        last = history.lines["tick"][-1:]
        if not last or last[0].time < history.end - PERIOD - SLACK:
            yield Violation("no tick runs", *last, *history.lines["calm"])


def _find_callers(history: History) -> Iterator[Process]:
    """Yield the workers that called for the periodic job."""
    for process in history.processes:
        first_version = MIXED_PERIODIC_VERSION if process.is_old else PERIODIC_VERSION
        if process.has_jobs and history.settings.version >= first_version:
            yield process


def _may_repeat(history: History, end: Line, second: Line) -> bool:
    owner = history.by_id[end.author]
    if owner.lines.first("SIGKILL") < end.time + SLACK or owner.paused(end.time - SLACK, end.time + SLACK):
        return True
    faults = _faults_between(history, end.time, second.time)
    return any(fault.name not in KEEP_NEWS or _offset_of(fault) > MAX_SKEW for fault in faults)


def _could_run(history: History, start: float, end: float) -> bool:
    """Return whether all faults were graceful, and some caller was a member throughout."""
    if any(fault.name not in GRACEFUL_FAULTS for fault in _faults_between(history, start, end)):
        return False
    if any(fault.name == "clock" and fault.began < end for fault in history.faults):
        return False  # a clock that was ahead has run ticks early
    return any(
        all(one.name in read.groups.get(WORK, {}) for read in one.reads if start - SLACK < read.time < end)
        for one in _find_callers(history)
        if one.lines.first("started") < start - SLACK < end < one.stopping
    )


def _faults_between(history: History, start: float, end: float) -> list[FaultSpan]:
    return [fault for fault in history.faults if fault.began <= end and start <= fault.ended + AFTERMATH]


def _offset_of(fault: FaultSpan) -> int:
    """Return by how many seconds the fault has set a clock ahead or back."""
    found = re.search(r" by [+-](\d+) s", fault.text)
    return int(found[1]) if found else 0
