"""Validates the arguments of the transports, `Clients` and `Server`."""

import re
from inspect import iscoroutinefunction

from gossipgroups.api.base import is_coordinator
from gossipgroups.calling.rules.choice import Where
from gossipgroups.errors import InvalidValue, shortened
from gossipgroups.ownership import OwnedKey, encode_key
from gossipgroups.protocol.ids import check_name

_HOST = re.compile(r"[\w.~-]+")


def check_coordinator(coordinator: object) -> None:
    """Raise `InvalidValue` unless this is a coordinator, or a proxy for one. It need not have started."""
    if not is_coordinator(coordinator):
        raise InvalidValue(
            f"'coordinator' must come from get_coordinator or open_coordinator, got {shortened(coordinator)}"
        )


def check_host(host: object, group: str) -> str:
    """Return the host that a transport serves, as httpx reports it. Raises `InvalidValue`."""
    name = group if host is None else host
    if not isinstance(name, str) or not _HOST.fullmatch(name):
        raise InvalidValue(
            f"'host' must be a name without a scheme or a port, got {shortened(name)} for group {group!r}; "
            "pass the host that the client's URLs have, such as host='agents'"
        )
    return name.lower()


def check_function(name: str, function: object, parameters: str) -> None:
    """Raise `InvalidValue` unless an optional argument is a function whose result needs no `await`."""
    if function is not None and (not callable(function) or iscoroutinefunction(function)):
        raise InvalidValue(
            f"{name!r} must be a function that takes {parameters} and is not async, got {shortened(function)}"
        )


def check_where(where: object) -> None:
    """Raise `InvalidValue` unless this can be a `where`."""
    check_function("where", where, "a member's id and capabilities")


def check_target(target: object) -> str | Where | None:
    """Return the result of a transport's `to`, with an id as text. Raises `InvalidValue`."""
    if isinstance(target, str | bytes):
        return check_name("the member id from 'to'", target)
    if target is None or (callable(target) and not iscoroutinefunction(target)):
        return target
    raise InvalidValue(
        f"'to' must return a member's id, a function like 'where', or None, got {shortened(target)}"
    )


def check_key(key: OwnedKey | None) -> bytes | None:
    """Return the bytes of an optional key. Raises `InvalidValue`."""
    return None if key is None else encode_key(key)
