"""Makes a server a member after its port opens, and ends the membership before the port closes."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Any

from gossipgroups.api.arguments import Name
from gossipgroups.api.base import latest_handle_of
from gossipgroups.blocking import BlockingCoordinator
from gossipgroups.calling.loops import TimeLimit, shielded, sleep
from gossipgroups.coordinator import Coordinator
from gossipgroups.errors import GossipError

GRACE = 1.0
"""Seconds for which a server keeps accepting after its leave, for the requests that are on their way."""
START_CHECK_INTERVAL = 0.1
DRAIN_SHARE = 0.8
"""The share of `Config.drain_timeout` that a server's stop may use. The rest is for the program's cleanup."""


def default_drain_limit(coordinator: Coordinator | BlockingCoordinator) -> float:
    """Return the seconds that a server's stop may take, so that it fits the usual grace period."""
    return DRAIN_SHARE * latest_handle_of(coordinator).settings.config.drain_timeout


@asynccontextmanager
async def advertised(
    coordinator: Coordinator | BlockingCoordinator,
    group: Name,
    capabilities: Any,
    member_id: Name | None = None,
) -> AsyncIterator[None]:
    """Be a member during the block. Enter it once the server listens, and stop the server after it.

    The exit waits until the leave has converged, and one second more, even if the block was cancelled. Raises
    `MemberAlreadyJoined` if a running process holds the id.
    """
    while coordinator.phase == "starting":  # with `on_ready`, until a seed answers
        await sleep(START_CHECK_INTERVAL)
    # Unlike `leave_group`, the end of a membership never removes another process that holds the id.
    membership = coordinator.membership(group, capabilities, member_id=member_id)
    try:
        async with membership:
            yield
    finally:
        with shielded():
            await _wait_for_callers(coordinator, group)


async def _wait_for_callers(coordinator: Coordinator | BlockingCoordinator, group: Name) -> None:
    # The coordinator may have stopped, and a peer that does not acknowledge must not use up the grace period.
    with suppress(GossipError, TimeoutError):
        async with TimeLimit(max(GRACE, default_drain_limit(coordinator) - GRACE)):
            await coordinator.settle(group)
    await sleep(GRACE)
