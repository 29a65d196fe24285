"""Finds out from an inner transport's error what really happened, because its class is no proof.

Transports on aiohttp raise `ConnectError` or `ConnectTimeout` for any disconnect, even after the server has
read the request. And a proxy's upload may be another client's download, which raises the same classes as our
own connection. Only public class names are used here, and one that changes merely prevents a repeat.
"""

from collections.abc import Iterator
from errno import ECONNREFUSED
from traceback import walk_tb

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


def shows_failed_connect(error: BaseException, method: str, unrelated: BaseException | None = None) -> bool:
    """Return whether a `ConnectError` or `ConnectTimeout` really arose before the request was sent.

    `unrelated` is the exception that the caller was handling when it made the request.
    """
    underlying = error.__cause__ or error.__context__
    if underlying is None or underlying is unrelated:
        return True  # the transport has not translated another error, so this is its own statement
    for cause in _with_causes(underlying):
        if (package := _package_that_failed_to_connect(cause)) is not None:
            return package != "aiohttp" or method not in _REPEATED_BY_AIOHTTP
        if getattr(cause, "errno", None) == ECONNREFUSED:
            return True
    return False


def arose_in(body: object, error: BaseException) -> bool:
    """Return whether an error came from iterating over a request's body."""
    methods = (getattr(type(body), name, None) for name in ("__iter__", "__next__", "__aiter__", "__anext__"))
    codes = {getattr(method, "__code__", None) for method in methods}
    frames = (frame for cause in _with_causes(error) for frame, _ in walk_tb(cause.__traceback__))
    return any(frame.f_code in codes for frame in frames)


def is_timeout(error: BaseException) -> bool:
    """Return whether an exception of any client library reports that a time limit has passed."""
    # httpx's classes, like those of many libraries, do not derive from `TimeoutError`.
    kinds = (kind for cause in _with_causes(error) for kind in type(cause).__mro__)
    return any(kind.__name__ in ("TimeoutError", "TimeoutException", "TooSlowError") for kind in kinds)


def is_pool_timeout(error: BaseException) -> bool:
    """Return whether a client library has found no free connection in its own pool."""
    return any(type(cause).__name__ == "PoolTimeout" for cause in _with_causes(error))


def status_of(reply: object) -> object:
    """Return a reply's status, because HTTP clients return an error status instead of raising it."""
    try:
        return getattr(reply, "status_code", None)
    except Exception:  # such as KeyError from a dictionary with attribute access
        return None


def status_in(error: Exception) -> object:
    """Return the status of the reply that an HTTP client has raised an exception for, if any."""
    try:
        return status_of(getattr(error, "response", None))
    except Exception:  # the application's property must not replace its error
        return None


def _with_causes(error: BaseException) -> Iterator[BaseException]:
    for _ in range(_MAX_DEPTH):
        yield error
        if error.__cause__ is None:
            return
        error = error.__cause__


def _package_that_failed_to_connect(error: BaseException) -> str | None:
    for kind in type(error).__mro__:
        package = kind.__module__.partition(".")[0]
        if kind.__name__ in _CONNECT_ERRORS.get(package, ()):
            return package
    return None
