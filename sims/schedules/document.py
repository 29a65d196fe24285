"""Serialises schedules as human-editable JSON.

`load(dump(schedule)) == schedule`. `dump` omits fields that have their default value. `load` rejects unknown
fields, missing fields and wrong types, and reports the path of the offending value.

    {"seed": 1, "nodes": 3, "up": 3, "groups": ["red"], "steps": [
        {"do": "operate", "what": "join or create", "place": 0, "group": "red"},
        {"do": "partition", "sides": [[0]]},
        {"do": "weather", "line": {"latency": {"kind": "exponential", "mean": 0.05}, "loss": 0.1}},
        {"do": "wait", "seconds": 5}]}
"""

import json
from dataclasses import MISSING, fields
from types import UnionType
from typing import Any, Literal, Union, get_args, get_origin, get_type_hints

from gossipgroups.errors import InvalidValue
from gossipgroups.settings.parsing import FOREVER, suggestion
from gossipgroups.testing.latency import Constant, Exponential, Latency, LogNormal, Recorded, Uniform
from sims.schedules.schedule import Schedule
from sims.schedules.steps import STEPS, Step

LATENCIES = {cls.__name__.lower(): cls for cls in (Constant, Uniform, Exponential, LogNormal, Recorded)}
CHOICES: dict[Any, tuple[str, dict[str, type[Any]]]] = {
    Step: ("do", dict(STEPS)),
    Latency: ("kind", dict(LATENCIES)),
}
"""Tagged unions: each type's discriminator key, and its variants by name."""


class BadDocument(ValueError):
    """The document is not a valid schedule. The message says where and why."""


def dump(schedule: Schedule) -> str:
    """Serialise a schedule as JSON, one step per line."""
    values = _encode(schedule)
    steps = values.pop("steps", [])
    head = json.dumps(values)[1:-1]
    lines = ",\n".join("    " + json.dumps(step) for step in steps)
    return f'{{\n  {head},\n  "steps": [\n{lines}\n  ]\n}}\n'


def load(text: str) -> Schedule:
    """Read a schedule from JSON. Raises `BadDocument`."""
    try:
        value = json.loads(text.removeprefix("\ufeff"))
    except json.JSONDecodeError as error:
        raise BadDocument(f"invalid JSON: {error}") from None
    schedule: Schedule = _decode(value, Schedule, "schedule")
    return schedule


def _encode(value: Any) -> Any:
    if isinstance(value, tuple):
        return [_encode(item) for item in value]
    if not hasattr(value, "__dataclass_fields__"):
        return value
    out: dict[str, Any] = {}
    for key, kinds in CHOICES.values():
        for name, kind in kinds.items():
            if type(value) is kind:
                out[key] = name
    for field in fields(value):
        item = getattr(value, field.name)
        if item != field.default:
            out[field.name] = _encode(item)
    return out


def _decode(value: Any, expected: Any, path: str) -> Any:
    """Convert a JSON value to the expected type. `path` locates it in error messages."""
    if expected in CHOICES:
        key, kinds = CHOICES[expected]
        _expect(isinstance(value, dict), path, value, "an object")
        kind = value.get(key)
        known = isinstance(kind, str) and kind in kinds
        _expect(known, f"{path}.{key}", kind, f"one of {', '.join(kinds)}")
        rest = {name: item for name, item in value.items() if name != key}
        return _decode_object(rest, kinds[kind], path)
    if hasattr(expected, "__dataclass_fields__"):
        _expect(isinstance(value, dict), path, value, "an object")
        return _decode_object(value, expected, path)
    if expected == float | None:  # a time limit
        if value in (None, FOREVER):
            return None
        _expect(type(value) in (int, float), path, value, f'a number or "{FOREVER}"')
        return value
    origin, arguments = get_origin(expected), get_args(expected)
    if origin is tuple:
        _expect(isinstance(value, list), path, value, "a list")
        return tuple(_decode(item, arguments[0], f"{path}[{index}]") for index, item in enumerate(value))
    if origin is Literal:
        _expect(value in arguments, path, value, f"one of {', '.join(map(str, arguments))}")
        return value
    assert origin not in (Union, UnionType), expected
    names = {bool: "true or false", int: "an integer", float: "a number", str: "a string"}
    kinds_allowed = (int, float) if expected is float else (expected,)
    _expect(type(value) in kinds_allowed, path, value, names[expected])
    return value


def _decode_object(value: dict[str, Any], expected: type[Any], path: str) -> Any:
    hints = get_type_hints(expected)
    known = {field.name: field for field in fields(expected) if field.init}
    if unknown := [name for name in value if name not in known]:
        hint = suggestion(unknown[0], known)
        raise BadDocument(f"{path}.{unknown[0]} is not a known field{hint}; choose from {', '.join(known)}")
    for name, field in known.items():
        if name not in value and field.default is MISSING:
            raise BadDocument(f"{path} is missing the required field {name}")
    arguments = {name: _decode(item, hints[name], f"{path}.{name}") for name, item in value.items()}
    try:
        return expected(**arguments)
    except InvalidValue as error:
        raise BadDocument(f"{path}: {error}") from None


def _expect(condition: bool, path: str, value: Any, expected: str) -> None:
    if not condition:
        raise BadDocument(f"{path} must be {expected}, got {json.dumps(value)}")
