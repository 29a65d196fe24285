"""Makes a server a member after its port opens, and ends the membership before the port closes."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Any

from gossipgroups.api.arguments import Name, check_group
from gossipgroups.api.base import latest_handle_of
from gossipgroups.blocking import BlockingCoordinator
from gossipgroups.calling.arguments import check_coordinator
from gossipgroups.calling.loops import TimeLimit, shielded, sleep
from gossipgroups.coordinator import Coordinator
from gossipgroups.errors import GossipError
from gossipgroups.protocol.groups.rules import Leave
from gossipgroups.protocol.ids import check_name
from gossipgroups.runtime.calls import Operation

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
    """Make any server a member during an `async with` block, in asyncio or trio.

    Enter the block once the server listens, and stop the server after it. The exit waits until the leave has
    converged, and one second more, even if the block was cancelled. `Clients` has an example.

    Args:
        coordinator: The coordinator of this process. If it is still starting, the entry waits for it.
        group: The group to join, which is created if necessary.
        capabilities: What the member publishes. Callers need a port. With a plain `"port"`, their calls are
            not encrypted, so use the result of `ServerTLS.capabilities`.
        member_id: The id of a hosted member, by default the coordinator's own.

    Raises:
        MemberAlreadyJoined: A running process holds the id.
    """
    check_coordinator(coordinator)
    while coordinator.phase == "starting":  # with `on_ready`, until a seed answers
        await sleep(START_CHECK_INTERVAL)
    # Unlike `leave_group`, the end of a membership never removes another process that holds the id.
    membership = coordinator.membership(group, capabilities, member_id=member_id)
    has_joined = False
    try:
        async with membership:
            has_joined = True
            yield
    finally:
        if has_joined:
            _leave_if_rejoined(coordinator, group, member_id)
        with shielded():
            await wait_for_callers(coordinator, group)


def _leave_if_rejoined(
    coordinator: Coordinator | BlockingCoordinator, group: Name, member_id: Name | None
) -> None:
    """A block may pause with `leave_group` and `join_group`, and that second join must end with it too."""
    member = coordinator.member_id if member_id is None else check_name("member id", member_id)
    with suppress(GossipError):  # the coordinator may have stopped
        latest_handle_of(coordinator).send(Operation(Leave(check_group(group), member, own=True)))


async def wait_for_callers(coordinator: Coordinator | BlockingCoordinator, group: Name) -> None:
    """Wait until callers know of a change in the group, and their earlier requests have arrived."""
    # The coordinator may have stopped, and a peer that does not acknowledge must not use up the grace period.
    with suppress(GossipError, TimeoutError):
        async with TimeLimit(max(GRACE, default_drain_limit(coordinator) - GRACE)):
            await coordinator.settle(group)
    await sleep(GRACE)
