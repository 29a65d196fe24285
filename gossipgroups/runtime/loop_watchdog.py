"""Reports an application's event loop that is blocked. Peers cannot tell, because the node still answers."""

from __future__ import annotations

from gossipgroups.config import Config
from gossipgroups.logs import logger
from gossipgroups.runtime.handle import EventLoop, NodeHandle
from gossipgroups.stacks import describe_frames

CHECKS = 4
"""Checks per `Config.busy_timeout`. A pause of the whole process, however long, counts as one."""
MIN_INTERVAL = 0.25
SLACK = 0.1
"""The part of an interval for which a check waits for a turn, so that it needs no wake-up of its own."""


class LoopWatchdog:
    """Keeps `handle.blocked_seconds` up to date, and warns once each time that the loop hangs."""

    def __init__(self, handle: NodeHandle, loop: EventLoop, now: float) -> None:
        self._handle = handle
        self._loop = loop
        timeout = handle.settings.config.busy_timeout or Config().busy_timeout
        self._interval = max(timeout / CHECKS, MIN_INTERVAL)
        self._due = now + self._interval
        self._unanswered: list[None] = []
        self._checks = 0

    def step(self, now: float) -> float:
        """Check the loop if that is due, and return the next deadline."""
        if now >= self._due:
            self._due = now + self._interval
            self._check()
        return self._due + SLACK * self._interval

    def _check(self) -> None:
        handle, settings, loop = self._handle, self._handle.settings, self._loop
        checks = self._checks = self._checks + 1 if self._unanswered else 0
        handle.blocked_seconds = checks * self._interval if checks >= CHECKS else 0.0
        if not checks:
            self._unanswered.append(None)
            loop.call_soon(self._unanswered.clear)
        elif checks == CHECKS:
            logger.warning(
                "coordinator %(coordinator)r: its event loop has been blocked for %(seconds)g s at "
                "%(stack)s. It keeps its members and jobs "
                + (
                    "indefinitely; to hand them over, set lease= and call renew_lease() from that loop"
                    if settings.lease is None
                    else "only while its lease is renewed"
                ),
                coordinator=settings.name,
                seconds=handle.blocked_seconds,
                stack=describe_frames(loop.read_stack()),
            )
