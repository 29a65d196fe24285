"""Parses single values of a scenario, from text or TOML types. All functions raise `InvalidValue`."""

import re
from collections.abc import Collection, Mapping
from contextlib import suppress
from unicodedata import normalize

from gossipgroups.errors import InvalidValue
from gossipgroups.settings.parsing import parse_duration, quoted, suggestion
from gossipgroups.testing.latency import Uniform

MAX_SECONDS = 86_400.0
MAX_LATENCY = 5.0
SYNONYMS = {
    "duration": "for",
    "time": "at",
    "start": "at",
    "interval": "every",
    "crash": "kill",
    "partition": "cut",
}
"""The keys that people mean by other words."""


def check_keys(table: Mapping[str, object], known: Collection[str]) -> None:
    """Reject unknown keys."""
    for key in table:
        if key not in known:
            hint = suggest_key(key, known)
            raise InvalidValue(f"unknown key {quoted(key)}{hint}; choose from {', '.join(known)}")


def suggest_key(key: str, known: Collection[str]) -> str:
    """Return a hint at the known key that `key` may stand for, or an empty string."""
    synonym = SYNONYMS.get(key.lower())
    return suggestion(synonym if synonym in known else key, known)


def count(value: object, what: str, limit: int) -> int:
    """Parse an integer between 1 and `limit`."""
    number = value
    if isinstance(value, str) and re.fullmatch(r"[0-9]{1,9}|[0-9]{1,3}(,[0-9]{3}){1,2}", value.strip()):
        number = int(value.replace(",", ""))
    if isinstance(number, bool) or not isinstance(number, int) or not 1 <= number <= limit:
        raise InvalidValue(f"{what} must be an integer between 1 and {limit:,}, got {quoted(value)}")
    return number


def seconds(value: object, what: str, limit: float = MAX_SECONDS) -> float:
    """Parse a duration of at most `limit` seconds."""
    result = parse_duration(value, what)  # type: ignore[arg-type]  # it rejects other types
    if result > limit:
        raise InvalidValue(
            f"{what} must be at most {limit:,g} s, got {quoted(value)}; a number without a unit means seconds"
        )
    return result


def fraction(value: object, what: str) -> float:
    """Parse "2%" or 0.02."""
    text = str(value).strip()
    with suppress(ValueError):
        result = float(text[:-1]) / 100 if text.endswith("%") else float(text)
        # A bare 1 is more likely to mean 1% than 100%, so it is refused like a bare 2.
        if 0 <= result < 1 or (result == 1 and text.endswith("%")):
            return result
    raise InvalidValue(
        f"{what} must be a percentage such as 2% or a fraction such as 0.02, got {quoted(value)}"
    )


def latency(value: object, what: str) -> Uniform:
    """Parse a one-way latency such as "2ms", or a range such as "1ms-5ms" or "1-5ms"."""
    bounds = re.split(r"(?<=[^eE])[-–]", value.strip(), maxsplit=1) if isinstance(value, str) else [value]
    first, last = bounds[0], bounds[-1]
    if isinstance(first, str) and isinstance(last, str) and re.fullmatch(r"[0-9.]+ *", first):
        first += last.strip().lstrip("0123456789.") if len(bounds) > 1 else ""
    shortest, longest = seconds(first, what, MAX_LATENCY), seconds(last, what, MAX_LATENCY)
    if shortest > longest:
        raise InvalidValue(f"{what} must be a range from low to high, such as 1ms-5ms, got {quoted(value)}")
    return Uniform(shortest, longest)


def words(value: object, what: str) -> list[str]:
    """Parse a list, or comma-separated text."""
    items = value.split(",") if isinstance(value, str) else value if isinstance(value, list) else [value]
    if any(isinstance(item, bool) or not isinstance(item, str | int) for item in items):
        raise InvalidValue(f"{what} must be a number, a name or a list of names, got {quoted(value)}")
    if result := [word for item in items if (word := normalize("NFC", str(item).strip()))]:
        return result
    raise InvalidValue(f"{what} must not be empty")
