"""A run keeps its claim while its `asyncio.to_thread` executes. This needs real threads and real time."""

import asyncio
import threading

import pytest

import gossipgroups as gg
from tests.support.waiting import LIMIT


@pytest.mark.parametrize("is_in_child_task", [False, True])
@pytest.mark.parametrize("drain_timeout", [LIMIT, 0.2])
def test_cancelled_call_waits_for_the_thread_within_the_drain_timeout(
    is_in_child_task, drain_timeout, caplog
):
    began, released, events = threading.Event(), threading.Event(), []

    def write():
        began.set()
        released.wait(LIMIT)
        events.append("written")

    async def job():
        try:
            await (asyncio.gather(asyncio.to_thread(write)) if is_in_child_task else asyncio.to_thread(write))
        finally:
            if drain_timeout == LIMIT:
                asyncio.get_running_loop().call_later(0.1, released.set)

    async def main():
        async with gg.get_coordinator(f"gossip://?drain_timeout={drain_timeout}", seeds=()) as coordinator:
            await coordinator.join_group("g", create=True)
            call = asyncio.create_task(gg.run_in_one(coordinator, "g", job))
            await asyncio.to_thread(began.wait, LIMIT)
            call.cancel()
            await asyncio.wait([call])
            events.append("ended")
            released.set()

    asyncio.run(main())
    assert events == (["written", "ended"] if drain_timeout == LIMIT else ["ended", "written"])
    assert ("asyncio.to_thread has not returned" in caplog.text) == (drain_timeout != LIMIT)
