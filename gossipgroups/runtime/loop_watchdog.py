"""Reports an application's event loop that is blocked. Peers cannot tell, because the node still answers."""

from __future__ import annotations

import trio

from gossipgroups.config import Config
from gossipgroups.logs import logger
from gossipgroups.runtime.handle import EventLoop, NodeHandle
from gossipgroups.stacks import describe_frames

CHECKS = 4
"""Checks per `Config.busy_timeout`. A pause of the whole process, however long, counts as one."""
MIN_INTERVAL = 0.25


async def watch_event_loop(handle: NodeHandle, loop: EventLoop) -> None:
    """Keep `handle.blocked_seconds` up to date, and warn once each time that the loop hangs."""
    settings = handle.settings
    interval = max((settings.config.busy_timeout or Config().busy_timeout) / CHECKS, MIN_INTERVAL)
    unanswered: list[None] = []
    checks = 0
    while True:
        await trio.sleep(interval)
        checks = checks + 1 if unanswered else 0
        handle.blocked_seconds = checks * interval if checks >= CHECKS else 0.0
        if not checks:
            unanswered.append(None)
            loop.call_soon(unanswered.clear)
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
