"""Runs a job in one member of a group at a time."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TypeVar

import trio

from gossipgroups.blocking import BlockingCoordinator
from gossipgroups.coordinator import Coordinator
from gossipgroups.errors import CoordinatorClosed, GroupNotCreated
from gossipgroups.ownership import owner
from gossipgroups.protocol.ids import check_name

T = TypeVar("T")
Job = Callable[[], Awaitable[T]]


async def run_in_one(
    coordinator: Coordinator | BlockingCoordinator, group_id: str | bytes, job: Job[T], *, key: str = ""
) -> T:
    """Run a job on one group member at a time. During a partition, one member on each side runs it.

    Call this on every member. It waits until this member owns the job, then calls `job`. If ownership moves,
    it cancels the job and waits again. During membership changes, the job may briefly run twice or not at
    all.

    - `coordinator`: from `open_coordinator` in trio, or from `get_coordinator` in asyncio.
    - `job`: an async function that takes no arguments.
    - `key`: the job's name. Jobs with different keys are distributed across the members.

    Returns the job's result or propagates its exception. Raises `CoordinatorClosed` if the coordinator stops.
    """
    group = check_name("group id", group_id)
    if isinstance(coordinator, Coordinator):
        return await _run_in_trio(coordinator, group, job, key)
    return await _run_in_asyncio(coordinator, group, job, key)


async def _run_in_trio(coordinator: Coordinator, group: str, job: Job[T], key: str) -> T:
    def is_owner() -> bool:
        members = coordinator.get_members(group) if group in coordinator.get_groups() else ()
        return owner(members, key) == coordinator.member_id

    results: list[T] = []
    errors: list[Exception] = []

    async def work(scope: trio.CancelScope) -> None:
        try:
            results.append(await job())
        except Exception as error:  # re-raised outside the nursery to avoid an exception group
            errors.append(error)
        scope.cancel()

    async with coordinator.events(group) as events:
        has_stopped = False
        while not has_stopped:
            if is_owner():
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(work, nursery.cancel_scope)
                    async for _ in events:
                        if not is_owner():
                            break
                    else:
                        has_stopped = True
                    nursery.cancel_scope.cancel()
                if errors:
                    raise errors[0]
                if results:
                    return results[0]
            else:
                has_stopped = await anext(events, None) is None
    raise CoordinatorClosed("cannot run the job: the coordinator has stopped")


async def _run_in_asyncio(coordinator: BlockingCoordinator, group: str, job: Job[T], key: str) -> T:
    import asyncio  # noqa: PLC0415 - only with asyncio

    async def is_owner() -> bool:
        try:
            return owner(await coordinator.get_members(group), key) == coordinator.member_id
        except GroupNotCreated:
            return False

    async def wait_for_another_owner() -> None:
        async for _ in events:
            if not await is_owner():
                return

    async with coordinator.events(group) as events:
        while True:
            if await is_owner():
                work = asyncio.ensure_future(job())
                change = asyncio.create_task(wait_for_another_owner())
                try:
                    ended, _ = await asyncio.wait({work, change}, return_when=asyncio.FIRST_COMPLETED)
                finally:
                    work.cancel()
                    change.cancel()
                    await asyncio.wait({work, change})
                # After an ownership change, propagate the cancelled job's exception but discard its result.
                if work in ended or (not work.cancelled() and work.exception() is not None):
                    return work.result()
            elif await anext(events, None) is None:
                raise CoordinatorClosed("cannot run the job: the coordinator has stopped")
