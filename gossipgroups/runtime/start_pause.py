"""Fails a start that meets an obstacle or, with `on_ready`, pauses it until the obstacle has gone.

A server's worker would otherwise live on without a coordinator, or take its whole server down.
"""

from collections.abc import Awaitable, Callable
from typing import NamedTuple

import trio

from gossipgroups.errors import GossipError
from gossipgroups.process.logs import logger
from gossipgroups.runtime.handle import Settings

FindObstacle = Callable[[], Awaitable[GossipError | None]]
"""Returns the reason why the coordinator may not open now, if there is one."""
REPORT_SECONDS = 60.0
"""The least interval between the log lines of one pause. A reload ends the old workers one after another."""


class Obstacle(NamedTuple):
    """A check that a start must pass before its coordinator opens."""

    find: FindObstacle
    hides_members: bool = False
    """Whether members may have run unseen behind it, so that jobs must wait for them after a pause."""


async def raise_or_pause(settings: Settings, find_obstacle: FindObstacle) -> bool:
    """Raise the obstacle or, with `on_ready`, log it and wait until there is none. Return whether it did."""
    reported, report_at = None, trio.current_time()
    while (obstacle := await find_obstacle()) is not None:
        if settings.on_ready is None:
            raise obstacle
        if str(obstacle) != reported and trio.current_time() >= report_at:
            reported, report_at = str(obstacle), trio.current_time() + REPORT_SECONDS
            logger.error(
                "coordinator %(coordinator)r has paused its start, and resumes it once this is fixed: "
                "%(why)s",
                coordinator=settings.name,
                why=reported,
            )
        await trio.sleep(settings.config.probe_period)
    return reported is not None
