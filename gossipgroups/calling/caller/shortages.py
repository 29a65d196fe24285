"""Recognises and reports that the caller's own process or host has run out of a resource.

No member is to blame for such a failure, although it looks like any other failure to connect.
"""

import os
import socket
from contextlib import ExitStack, suppress
from errno import EADDRINUSE, EADDRNOTAVAIL, EMFILE, ENFILE, ENOBUFS, ENOMEM
from math import inf
from threading import RLock
from typing import NamedTuple

from gossipgroups.calling.log import logger
from gossipgroups.process.clocks import monotonic

WARNING_INTERVAL = 600.0
"""Seconds between the warnings about a shortage that lasts or recurs."""
MIN_SPARE = 8
"""Fewer descriptors or ports are a shortage, because a failed connection may have just freed some."""

_MEMORY = ("this host has run out of memory or socket buffers", "free memory, or open fewer connections")
_PORTS = (
    "this host has no free local port, or no usable local address",
    "reuse clients and their connections, or check the host's addresses and range of ephemeral ports",
)
_PROBLEMS_AND_ADVICE = {
    EMFILE: (
        "this process has run out of file descriptors",
        "close unused responses and clients, or raise `ulimit -n`",
    ),
    ENFILE: (
        "this host has run out of file descriptors",
        "find the process that holds them, or raise the system's limit",
    ),
    ENOBUFS: _MEMORY,
    ENOMEM: _MEMORY,
    # This can also mean that the host has no address of the destination's family. That is never the fault of
    # one member, because all nodes of a cluster use the same family.
    EADDRNOTAVAIL: _PORTS,
    EADDRINUSE: _PORTS,  # from `bind`, if the client has a local address
}


class Shortage(NamedTuple):
    """What the caller lacks, and what its operator can do."""

    reason: str
    advice: str

    def __str__(self) -> str:
        return f"{self.reason}; {self.advice}"


LATE_CALLER = Shortage(
    "the caller's own event loop or thread was too busy to serve the call in time",
    "move blocking or computing code elsewhere, or make fewer calls at once",
)
FULL_POOL = Shortage(
    "the caller's own pool had no free connection", "close unused responses, or raise the client's limits"
)


def find_shortage(error: BaseException, unrelated: BaseException | None) -> Shortage | None:
    """Return the shortage that has caused an error, if any.

    `unrelated` is the exception that the caller was handling when it made the call.
    """
    return _follow_causes(error, {id(unrelated)}, is_translated=False)


def _follow_causes(error: BaseException, seen: set[int], *, is_translated: bool) -> Shortage | None:
    """Follow a chain to the system's error. `is_translated` says whether another exception has wrapped it."""
    seen = set(seen)  # a chain of causes may be a cycle, and an exception may be unhashable
    cause: BaseException | None = error
    quoted: OSError | None = None
    while cause is not None and id(cause) not in seen:
        seen.add(id(cause))
        if isinstance(cause, BaseExceptionGroup):  # trio wraps even a single attempt to connect
            found = [_follow_causes(part, seen, is_translated=is_translated) for part in cause.exceptions]
            # If a host's IPv6 address is unusable and its IPv4 address refuses, the refusal is what counts.
            return found[0] if all(found) else None
        if isinstance(cause, OSError) and cause.errno is not None:
            # aiohttp's own errors are instances of `OSError` too.
            return _identify(cause, is_translated=is_translated or isinstance(cause.__cause__, OSError))
        if isinstance(cause, TimeoutError):
            return None  # this is the root cause, so its context is only an earlier failure
        quoted = quoted or _quoted_error(cause)
        # Even a suppressed context counts, because httpcore's pool re-raises its errors `from None`.
        cause = cause.__context__ if cause.__cause__ is None else cause.__cause__
        is_translated = True
    return None if quoted is None else _identify(quoted, is_translated=False)


def _quoted_error(error: BaseException) -> OSError | None:
    """Return the shortage that a message quotes. A native library such as gRPC gives only text."""
    with suppress(Exception):  # the application's `__str__` must not replace its error
        message = str(error).lower()
        for code in ENFILE, EMFILE, EADDRNOTAVAIL:  # the first text contains the second
            if os.strerror(code).lower() in message:
                return OSError(code, os.strerror(code))
    return None


def _identify(error: OSError, *, is_translated: bool) -> Shortage | None:
    """Return the caller's shortage that a system's error shows, if any.

    An HTTP library translates the errors of its own sockets. A bare or quoted error may be the caller's, as
    from asyncio's streams, or the member's, which an RPC library has raised again. Without a check, a member
    that leaks descriptors would never be avoided.
    """
    if not isinstance(error.errno, int) or error.errno not in _PROBLEMS_AND_ADVICE:
        return None
    problem, advice = _PROBLEMS_AND_ADVICE[error.errno]
    has_spare = _has_spare_ports if (problem, advice) == _PORTS else _has_spare_descriptors
    if not is_translated and has_spare():
        return None
    return Shortage(f"{problem} ({os.strerror(error.errno)})", advice)


def _has_spare_descriptors() -> bool:
    with ExitStack() as opened:
        try:
            for _ in range(MIN_SPARE):
                opened.callback(os.close, os.open(os.devnull, os.O_RDONLY))
        except OSError as error:
            return error.errno not in _PROBLEMS_AND_ADVICE  # a sandbox may have no such file
    return True


def _has_spare_ports() -> bool:
    """Bind a few ephemeral ports, which neither listen nor send. Each address family can run out alone."""
    for family in socket.AF_INET, socket.AF_INET6:
        with ExitStack() as opened:
            try:
                for _ in range(MIN_SPARE):
                    opened.enter_context(socket.socket(family)).bind(("", 0))
            except OSError as error:
                if error.errno == EADDRINUSE:  # any other error may only mean that the host lacks the family
                    return False
    return True


class ShortageLog:
    """Limits the rate of the warnings about shortages. Any thread but the gossip loop's may use it."""

    def __init__(self) -> None:
        self._lock = RLock()
        self._warned_at: dict[Shortage, float] = {}

    def warn(self, shortage: Shortage, group: str) -> None:
        """Log a warning, unless there was one about this shortage recently."""
        with self._lock:
            now = monotonic()  # not a caller's clock, because those of different event loops disagree
            if now < self._warned_at.get(shortage, -inf) + WARNING_INTERVAL:
                return
            self._warned_at[shortage] = now
        logger.warning(
            "calls to group %(group_id)r fail on the caller's side: %(reason)s; %(more)s",
            group_id=group,
            reason=shortage.reason,
            more=shortage.advice,
        )
