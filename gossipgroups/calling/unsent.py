"""Decides from the error of an inner transport without httpx's `trace` whether its request was never sent.

The class of the error is no proof. Transports on aiohttp raise `ConnectError` or `ConnectTimeout` for any
disconnect, even after the server has read the request. Only public class names are used here, and one that
changes merely ends a repeat.
"""

from __future__ import annotations

from errno import ECONNREFUSED

_CONNECT_ERRORS = {
    "httpcore": ("ConnectError", "ConnectTimeout"),
    "httpcore2": ("ConnectError", "ConnectTimeout"),
    "aiohttp": ("ClientConnectorError", "ConnectionTimeoutError"),
}
"""The errors that each package raises only while it connects."""
_REPEATED_BY_AIOHTTP = ("PUT", "DELETE", "OPTIONS", "TRACE")
"""After a disconnect, aiohttp sends these again, and raises only the error of that second connection."""
_MAX_DEPTH = 8
"""A chain of causes may be a cycle."""


def shows_failed_connect(error: BaseException, method: str) -> bool:
    """Return whether a `ConnectError` or `ConnectTimeout` really arose before the request was sent."""
    cause = error.__cause__ or error.__context__
    if cause is None:
        return True  # the transport has not translated another error, so this is its own statement
    for _ in range(_MAX_DEPTH):
        if (package := _package_that_failed_to_connect(cause)) is not None:
            return package != "aiohttp" or method not in _REPEATED_BY_AIOHTTP
        if getattr(cause, "errno", None) == ECONNREFUSED:
            return True
        if (cause := cause.__cause__) is None:
            break
    return False


def _package_that_failed_to_connect(error: BaseException) -> str | None:
    for kind in type(error).__mro__:
        package = kind.__module__.partition(".")[0]
        if kind.__name__ in _CONNECT_ERRORS.get(package, ()):
            return package
    return None
