"""Parses setting values as people write them: durations, booleans, presets and `Config` overrides.

URLs, arguments, flags and environment variables all use these functions, so they accept the same values.
Each takes text or an already typed value, and raises `InvalidValue`. Messages never reveal a cluster key.
"""

__lazy_modules__ = ["decimal", "difflib"]  # most programs need neither

import math
import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import fields
from decimal import Decimal
from difflib import get_close_matches

from gossipgroups.config import BOOLEANS, MAY_BE_UNLIMITED, PRESETS, RATES_AND_FACTORS, Config
from gossipgroups.errors import InvalidValue, shortened
from gossipgroups.protocol.keys import looks_like_key

CONFIG_FIELDS = {field.name: field.type for field in fields(Config)}
"""The type of each `Config` field."""
HIDDEN = "<hidden: looks like a literal key>"
"""Stands in for a secret in messages."""
MAX_DURATION_LENGTH = 100
"""Longer text is rejected without being matched."""

TRUE_WORDS, FALSE_WORDS = ("yes", "true", "on", "1"), ("no", "false", "off", "0")
FOREVER = "forever"
"""The documented spelling of a time without a limit."""
_UNLIMITED_WORDS = (FOREVER, "for ever", "never", "none", "null", "unlimited", "infinite")
"""These are accepted too, as are Python's spellings of infinity."""

_SPELLINGS = {
    "1e-6": "us µs μs usec usecs microsecond microseconds",
    "1e-3": "ms msec msecs millis millisecond milliseconds",
    "1": "s sec secs second seconds",
    "60": "m min mins minute minutes",
    "3600": "h hr hrs hour hours",
    "86400": "d day days",
}
_UNITS = {unit: seconds for seconds, units in _SPELLINGS.items() for unit in units.split()}
_TERM = re.compile(rf"([0-9]+(?:\.[0-9]*)?|\.[0-9]+) *({'|'.join(_UNITS)})(?![a-z]) *")
_TERMS = re.compile(f"(?:{_TERM.pattern})+")


def quoted(value: object) -> str:
    """Quote a setting's value for a message, unless it may be a misplaced cluster key."""
    text = shortened(value)
    # `shortened` can cut a key in two, after which it is no longer recognisable.
    is_key = looks_like_key(text) or (isinstance(value, str) and looks_like_key(value))
    return HIDDEN if is_key else text


def suggestion(name: object, known: Iterable[str]) -> str:
    """Return " (did you mean 'x'?)" for the known name that is closest to `name`, or "" if none is close."""
    if not isinstance(name, str):
        return ""
    # A qualifier, as in "packet_loss" for "loss", makes a name too long to count as similar.
    candidates, words = list(known), re.split(r"[-_ ]", name.lower())
    matches = get_close_matches(name.lower(), candidates, n=1) or [
        word for word in candidates if word in words
    ]
    return f" (did you mean {matches[0]!r}?)" if matches else ""


def parse_duration(text: str | float, what: str = "duration") -> float:
    """Return the seconds in "30s", "2ms", "5m", "1h30m" or "1.5". The result is finite, and may be 0.

    The units are us, ms, s, m, h and d, or words such as "sec" and "minutes".
    `what` labels the value in errors.
    """
    seconds = _seconds(text)
    if not 0 <= seconds < math.inf:
        raise InvalidValue(
            f"{what} must be a number of seconds or a duration such as 500ms, 30s or 5m, got {quoted(text)}"
        )
    return seconds


def parse_timeout(value: object, what: str) -> float:
    """Like `parse_duration`, but the result is positive, and may be infinite."""
    seconds = _seconds(value)
    if not seconds > 0:
        raise InvalidValue(
            f"{what} must be a number of seconds above 0 or a duration such as 500ms or 30s, got "
            f"{quoted(value)}"
        )
    return seconds


def parse_boolean(value: object, what: str) -> bool:
    """Parse yes/no, true/false, on/off or 1/0, in any case."""
    word = value.strip().lower() if isinstance(value, str) else value
    if word not in (*TRUE_WORDS, *FALSE_WORDS, True, False):
        raise InvalidValue(f"{what} must be 'yes' or 'no', got {quoted(value)}")
    return word in (*TRUE_WORDS, True)


def parse_preset(value: object) -> str:
    """Return the key in `PRESETS` for a preset name in any case."""
    name = value.strip().lower() if isinstance(value, str) else ""
    if name not in PRESETS:
        raise InvalidValue(f"'preset' must be one of {', '.join(PRESETS)}, got {quoted(value)}")
    return name


def parse_assignments(assignments: Iterable[str]) -> dict[str, str]:
    """Split the FIELD=VALUE arguments of `--set`. If a field is repeated, the last value wins."""
    values = {}
    for assignment in assignments:
        name, equals, value = assignment.partition("=")
        if not equals:
            raise InvalidValue(
                f"invalid setting {quoted(assignment)}: expected FIELD=VALUE, as in probe_period=500ms"
            )
        values[name.strip()] = value
    return values


def parse_overrides(overrides: Mapping[str, object]) -> dict[str, float]:
    """Convert values to the types of their `Config` fields. `Config` itself checks their ranges.

    No limit becomes infinity, because `None` means that an argument was not given.
    """
    return {name: _parse_field(name, value) for name, value in overrides.items()}


def apply_overrides(config: Config, overrides: Mapping[str, object]) -> Config:
    """Return `config` with some fields changed. An unknown field's error names the closest match."""
    return config.but(**parse_overrides(overrides))


def is_duration(name: str) -> bool:
    """Return whether a `Config` field is a number of seconds."""
    return CONFIG_FIELDS[name] is not int and name not in RATES_AND_FACTORS


def format_field(value: float | None, unit: str = "") -> str:
    """Return the value of a `Config` field for display, in a form that `parse_overrides` accepts."""
    return FOREVER if value is None else f"{value:g}{unit}"


def _parse_field(name: str, value: object) -> float:
    if name not in CONFIG_FIELDS:
        hint = suggestion(name, CONFIG_FIELDS) or f"; its fields are {', '.join(CONFIG_FIELDS)}"
        raise InvalidValue(f"Config has no field {quoted(name)}{hint}")
    what, is_integer = f"Config.{name}", CONFIG_FIELDS[name] is int
    if name in MAY_BE_UNLIMITED:
        return _parse_limit(value, what)
    if is_duration(name):
        return parse_duration(value, what)  # type: ignore[arg-type]  # it rejects other types
    if isinstance(value, int | float):
        return value
    if isinstance(value, str):
        with suppress(ValueError):
            return int(value) if is_integer else float(value)
    if name in BOOLEANS:
        return int(parse_boolean(value, what))
    raise InvalidValue(f"{what} must be {'an integer' if is_integer else 'a number'}, got {quoted(value)}")


def _parse_limit(value: object, what: str) -> float:
    """Like `parse_duration`, but return infinity for no limit."""
    if value is None or (isinstance(value, str) and value.strip().lower() in _UNLIMITED_WORDS):
        return math.inf
    seconds = _seconds(value)
    if not seconds >= 0:
        raise InvalidValue(
            f"{what} must be a number of seconds, a duration such as 30s or 5m, or '{FOREVER}', got "
            f"{quoted(value)}"
        )
    return seconds


def _seconds(value: object) -> float:
    """Convert a number or a duration to seconds. Returns NaN for anything else."""
    if type(value) is float:  # as the timeout of most requests is
        return value
    if isinstance(value, bool) or not isinstance(value, str | int | float):
        return math.nan
    with suppress(ValueError, OverflowError):
        return float(value)
    text = value.strip().lower() if isinstance(value, str) else ""
    if len(text) > MAX_DURATION_LENGTH or not _TERMS.fullmatch(text):
        return math.nan
    # Decimal arithmetic makes "9ms" equal to 0.009, which 9 * 0.001 is not.
    return float(sum(Decimal(number) * Decimal(_UNITS[unit]) for number, unit in _TERM.findall(text)))
