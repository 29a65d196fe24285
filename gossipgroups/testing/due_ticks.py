"""Finds the ticks that fall due in a simulated run, whether or not any host runs them.

The recorder asks before each of its entries, so that this needs no task or timer, which would change the run.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timezone
from statistics import median_low

from gossipgroups.jobs.rules.schedules import Timetable
from gossipgroups.testing.clocks import WALL_TIME_AT_ZERO
from gossipgroups.testing.history import ClockJump, JobName, TickDue


@dataclass(slots=True)
class _Cursor:
    timetable: Timetable
    next_tick: int


class DueTicks:
    """Follows the median of the callers' wall clocks, so that one wrong clock makes no tick due."""

    def __init__(self) -> None:
        self._cursors: dict[JobName, _Cursor] = {}
        self._offsets: dict[str, Callable[[], float]] = {}
        """Reads the clock offset of each host that has called for a periodic job."""
        self._offset = 0.0

    def add_caller(self, host: str, read_offset: Callable[[], float]) -> None:
        """Include a host's clock."""
        self._offsets[host] = read_offset
        if not self._cursors:
            self._offset = read_offset()

    def follow(self, job: JobName, timetable: Timetable, now: float) -> None:
        """Use this timetable from now on. Callers may have different ones, as during a deployment."""
        if job not in self._cursors or self._cursors[job].timetable != timetable:
            self._cursors[job] = _Cursor(timetable, timetable.after(self._wall_ms(now)))

    def advance(self, now: float) -> Sequence[TickDue | ClockJump]:
        """Return the entries for the time since the previous call, in order."""
        if not self._cursors:
            return []
        offset = median_low([read() for read in self._offsets.values()])
        if offset != self._offset:
            return self._jump(now, offset)
        due, wall_ms = [], self._wall_ms(now)
        for job, cursor in self._cursors.items():
            while (tick := cursor.next_tick) <= wall_ms:
                time = min(now, round(tick / 1000 - WALL_TIME_AT_ZERO - offset, 6))
                due.append(TickDue(time, job, time_of(cursor.timetable, tick)))
                cursor.next_tick = cursor.timetable.after(tick)
        return sorted(due, key=lambda entry: entry.time)

    def _jump(self, now: float, offset: float) -> list[TickDue | ClockJump]:
        """Pass over all ticks since the previous call but each job's latest, which its owner runs late."""
        self._offset = offset
        wall_ms = self._wall_ms(now)
        entries: list[TickDue | ClockJump] = [ClockJump(now, datetime.fromtimestamp(wall_ms / 1000, UTC))]
        for job, cursor in self._cursors.items():
            if cursor.next_tick <= wall_ms:
                entries.append(TickDue(now, job, time_of(cursor.timetable, cursor.timetable.latest(wall_ms))))
            cursor.next_tick = cursor.timetable.after(wall_ms)
        return entries

    def _wall_ms(self, now: float) -> int:
        return int(1000 * (WALL_TIME_AT_ZERO + now + self._offset))


def time_of(timetable: Timetable, tick: int) -> datetime:
    """Return a tick with a fixed offset. In their zone, the two ticks of a repeated hour compare as equal."""
    time = timetable.time_of(tick)
    offset = time.utcoffset()
    return time if offset is None else time.replace(tzinfo=timezone(offset), fold=0)
