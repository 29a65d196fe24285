"""Validates the arguments that the transports and `Clients` share."""

from __future__ import annotations

from inspect import iscoroutinefunction

from gossipgroups.errors import InvalidValue, shortened
from gossipgroups.ownership import OwnedKey, encode_key


def check_function(name: str, function: object, parameters: str) -> None:
    """Raise `InvalidValue` unless an optional argument is a function whose result needs no `await`."""
    if function is not None and (not callable(function) or iscoroutinefunction(function)):
        raise InvalidValue(
            f"{name!r} must be a function that takes {parameters} and is not async, got {shortened(function)}"
        )


def check_where(where: object) -> None:
    """Raise `InvalidValue` unless this can be a `where`."""
    check_function("where", where, "a member's id and capabilities")


def check_key(key: OwnedKey | None) -> bytes | None:
    """Return the bytes of an optional key. Raises `InvalidValue`."""
    return None if key is None else encode_key(key)
