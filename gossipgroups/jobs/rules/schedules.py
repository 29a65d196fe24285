"""The schedules of periodic jobs. A *tick* is a time at which one is due, in milliseconds since the epoch."""

__lazy_modules__ = ["cronsim"]  # only cron lines need it

import re
from abc import ABC, abstractmethod
from collections.abc import Iterator
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta, tzinfo
from zlib import crc32

from cronsim import CronSim, CronSimError

from gossipgroups.errors import InvalidValue, shortened
from gossipgroups.settings.parsing import parse_duration

MIN_INTERVAL, MAX_INTERVAL = 0.1, 366 * 86400
"""Seconds. Each tick costs two rounds of gossip."""
NICKNAMES = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}
EXAMPLE = "30 3 * * MON-FRI,SUN"
_FIELD_SIZES = {"minute": 60, "hour": 24, "day of the month": 31, "month": 12, "day of the week": 7}


@dataclass(frozen=True, slots=True)
class Timetable(ABC):
    """The ticks of one job. Two are equal if they have the same ticks by definition."""

    name: str
    zone: tzinfo = field(compare=False)

    @property
    def id(self) -> int:
        """Tells callers with different schedules apart."""
        return crc32(self.name.encode(errors="backslashreplace"))

    def time_of(self, tick: int) -> datetime:
        """Return a tick as the job's function gets it."""
        return (datetime.fromtimestamp(0, UTC) + timedelta(milliseconds=tick)).astimezone(self.zone)

    @abstractmethod
    def after(self, moment: int) -> int:
        """Return the first tick after a moment."""

    @abstractmethod
    def latest(self, moment: int) -> int:
        """Return the last tick that is not after a moment."""


@dataclass(frozen=True, slots=True)
class Interval(Timetable):
    """Ticks at the multiples of a length since the epoch, so that a restart resets nothing."""

    milliseconds: int

    def after(self, moment: int) -> int:  # noqa: D102
        return self.latest(moment) + self.milliseconds

    def latest(self, moment: int) -> int:  # noqa: D102
        return moment - moment % self.milliseconds


@dataclass(frozen=True, slots=True)
class Cron(Timetable):
    """Ticks as in Debian's cron, also when the clocks change for the summer or the winter."""

    line: str

    def after(self, moment: int) -> int:  # noqa: D102
        # In a repeated hour, cronsim's first result can be in the past.
        return next(tick for tick in self._ticks_from(moment) if tick > moment)

    def latest(self, moment: int) -> int:  # noqa: D102
        tick = next(self._ticks_from(moment, reverse=True))
        while (following := self.after(tick)) <= moment:  # in a repeated hour, cronsim goes back too far
            tick = following
        return tick

    def _ticks_from(self, moment: int, *, reverse: bool = False) -> Iterator[int]:
        return (round(time.timestamp()) * 1000 for time in CronSim(self.line, self.time_of(moment), reverse))


def parse_schedule(schedule: object, zone: tzinfo) -> Timetable:
    """Return the ticks of an interval or a cron line. Raises `InvalidValue`."""
    if isinstance(schedule, str) and _looks_like_cron(schedule):
        return _parse_cron(schedule, zone)
    if isinstance(schedule, str) and re.search(r"\d\s*M\b", schedule):
        raise InvalidValue(
            f"'schedule' {shortened(schedule)} is ambiguous; write 'm' for minutes, or '@monthly'"
        )
    value = schedule.total_seconds() if isinstance(schedule, timedelta) else schedule
    try:
        seconds = parse_duration(value)  # type: ignore[arg-type]
    except InvalidValue:
        seconds = 0.0
    if not MIN_INTERVAL <= seconds <= MAX_INTERVAL:
        raise InvalidValue(
            f"'schedule' must be an interval from {MIN_INTERVAL} s to a year, such as 60 or '15m', or a cron "
            f"line, such as '0 3 * * *', got {shortened(schedule)}"
        )
    milliseconds = round(seconds * 1000)
    return Interval(f"{milliseconds} ms", zone, milliseconds)


def _looks_like_cron(text: str) -> bool:
    """No duration has these signs, or five parts that are not numbers and units in turn."""
    return bool(re.search(r"[*@?]", text)) or bool(re.match(r"\s*\d[\d,/-]*\s+\d[\d,/-]*\s", text))


def _parse_cron(text: str, zone: tzinfo) -> Cron:
    fields = NICKNAMES.get(text.strip().lower(), text).upper().split()
    line = " ".join(fields)
    cron = Cron(f"{line} {zone}", zone, line)
    try:
        if (problem := _find_surprise(fields)) is None:
            cron.after(0)
            return cron
    except CronSimError as error:
        problem = f"{str(error).lower()}; the fields are the {', '.join(_FIELD_SIZES)}, as in {EXAMPLE!r}"
    except StopIteration:
        problem = "no date matches it"
    raise InvalidValue(f"cannot use the cron line {shortened(text)}: {problem}")


def _find_surprise(fields: list[str]) -> str | None:
    """Return why a line would not do what it seems to say."""
    if len(fields) != len(_FIELD_SIZES):
        return (
            f"it needs five fields, the {', '.join(_FIELD_SIZES)}, or a name such as @daily. For seconds, "
            "pass an interval such as '10s'"
        )
    for (name, size), text in zip(_FIELD_SIZES.items(), fields, strict=True):
        for start, step in re.findall(r"(?:^|,)([^,/]*)/([0-9]{1,9})(?=,|$)", text):
            # The list begins again with each hour, day or month, and months differ in length.
            is_uneven = int(step) > 1 and (size % int(step) or name == "day of the month")
            if int(step) > size or ("-" not in start and is_uneven):
                return (
                    f"the step {step} would not space the ticks evenly, because the {name} starts again "
                    f"after at most {size}; pass an interval such as '90m', '5h' or '2d', or list the values"
                )
    _, _, day, _, weekday = fields
    if not (day.startswith("*") or weekday.startswith("*")):
        return (
            "it would run on that day of the month, and also on that day of the week; make one of them *. "
            "The first Monday of the month is MON#1"
        )
    return None
