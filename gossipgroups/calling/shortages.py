"""Recognises and reports that the caller's own process or host has run out of a resource.

No member is to blame for such a failure, although it looks like any other failure to connect.
"""

from __future__ import annotations

import os
from errno import EADDRNOTAVAIL, EMFILE, ENFILE, ENOBUFS, ENOMEM
from math import inf
from threading import RLock
from typing import NamedTuple

from gossipgroups.calling.log import logger
from gossipgroups.clocks import monotonic

WARNING_INTERVAL = 600.0
"""Seconds between the warnings about a shortage that lasts or recurs."""

_MEMORY = ("this host has run out of memory or socket buffers", "free memory, or open fewer connections")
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
    EADDRNOTAVAIL: (
        "this host has no free local port, or no usable local address",
        "reuse clients and their connections, or check the host's addresses and range of ephemeral ports",
    ),
}


class Shortage(NamedTuple):
    """What the caller lacks, and what its operator can do."""

    reason: str
    advice: str

    def __str__(self) -> str:
        return f"{self.reason}; {self.advice}"


def find_shortage(error: BaseException, unrelated: BaseException | None) -> Shortage | None:
    """Return the shortage that has caused an error, if any.

    `unrelated` is the exception that the caller was handling when it made the call.
    """
    pending: list[BaseException] = [error]
    seen = {id(unrelated)}  # a chain of causes may be a cycle, and an exception may be unhashable
    while pending:
        cause = pending.pop()
        if id(cause) in seen:
            continue
        seen.add(id(cause))
        if (
            isinstance(cause, OSError)
            and isinstance(cause.errno, int)
            and cause.errno in _PROBLEMS_AND_ADVICE
        ):
            problem, advice = _PROBLEMS_AND_ADVICE[cause.errno]
            return Shortage(f"{problem} ({os.strerror(cause.errno)})", advice)
        pending.extend(_direct_causes(cause))
    return None


def _direct_causes(error: BaseException) -> tuple[BaseException, ...]:
    if isinstance(error, BaseExceptionGroup):  # trio wraps even a single attempt to connect
        return error.exceptions
    is_from_system = isinstance(error, OSError) and error.errno is not None
    if is_from_system or isinstance(error, TimeoutError):
        return ()  # this is the root cause, so its context is only an earlier failure
    if error.__cause__ is not None:
        return (error.__cause__,)
    # Even a suppressed context counts, because httpcore's pool re-raises its errors `from None`.
    return () if error.__context__ is None else (error.__context__,)


class ShortageLog:
    """Limits the rate of the warnings about shortages. Any thread but the gossip loop's may use it."""

    def __init__(self) -> None:
        self._lock = RLock()
        self._warned_at = -inf

    def warn(self, shortage: Shortage, group: str) -> None:
        """Log a warning, unless there was one recently."""
        with self._lock:
            now = monotonic()  # not a caller's clock, because those of different event loops disagree
            if now < self._warned_at + WARNING_INTERVAL:
                return
            self._warned_at = now
        logger.warning(
            "calls to group %(group_id)r fail on the caller's side: %(reason)s; %(more)s",
            group_id=group,
            reason=shortage.reason,
            more=shortage.advice,
        )
