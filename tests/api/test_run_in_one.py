"""`run_in_one` runs a job on one member at a time, with failover."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import pytest
import trio
from trio.testing import MockClock

import gossipgroups as gg
from gossipgroups.testing import SimulatedNetwork
from tests.support.waiting import LIMIT

HOSTS = ["h1", "h2", "h3", "h4"]


async def test_job_fails_over_when_its_owner_crashes(autojump_clock: MockClock) -> None:
    running: list[str] = []

    def job(host: str) -> Callable[[], Awaitable[None]]:
        async def work() -> None:
            running.append(host)
            try:
                await trio.sleep_forever()
            finally:
                running.remove(host)

        return work

    async def member(host: str) -> None:
        async with gg.open_coordinator(
            host, bind="0.0.0.0:7946", seeds=["h1:7946", "h2:7946"]
        ) as coordinator:
            await coordinator.join_group("workers", create=True)
            await gg.run_in_one(coordinator, "workers", job(host))

    async with trio.open_nursery() as nursery:
        with SimulatedNetwork(1, hosts=HOSTS) as network:
            for host in HOSTS:
                nursery.start_soon(network.run, host, member, host)
            await trio.sleep(10)
            for left in (3, 2, 1):
                (host,) = running
                network.crash(host)
                await trio.sleep(10)
                assert len(running) == 1, left
            network.crash(running[0])
            nursery.cancel_scope.cancel()


async def test_job_result_and_exception_propagate(autojump_clock: MockClock) -> None:
    async def fail() -> None:
        raise ValueError("no")

    async def work() -> int:
        return 17

    with SimulatedNetwork(1, hosts=HOSTS):
        async with gg.open_coordinator("a", seeds=()) as coordinator:
            await coordinator.join_group("workers", create=True)
            assert await gg.run_in_one(coordinator, "workers", work) == 17
            with pytest.raises(ValueError, match="no"):
                await gg.run_in_one(coordinator, "workers", fail, key="other")


async def test_job_ends_with_its_coordinator(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: MockClock
) -> None:
    runs: list[str] = []

    async def work() -> None:
        assert not runs, "the job must not restart"
        runs.append("work")
        await trio.sleep_forever()

    async def stop_in_a_second(coordinator: gg.Coordinator) -> None:
        await trio.sleep(1)
        # Simulate a crash, after which the last snapshot still lists this member.
        monkeypatch.setattr(coordinator, "get_groups", lambda: {"workers"})
        monkeypatch.setattr(coordinator, "get_members", lambda group: {"a"})
        coordinator._handle.stop()

    with SimulatedNetwork(1, hosts=HOSTS):
        async with gg.open_coordinator("a", seeds=()) as coordinator, trio.open_nursery() as nursery:
            await coordinator.join_group("workers", create=True)
            nursery.start_soon(stop_in_a_second, coordinator)
            with pytest.raises(gg.CoordinatorClosed):
                await gg.run_in_one(coordinator, "workers", work)
    assert len(runs) == 1


def test_result_of_job_cancelled_by_ownership_change_is_discarded() -> None:
    async def main() -> None:
        started, ended = asyncio.Event(), asyncio.Event()

        async def work() -> str:
            started.set()
            try:
                await asyncio.sleep(LIMIT)
            except asyncio.CancelledError:
                ended.set()
            return "half done"

        async with gg.get_coordinator("gossip:///half?preset=local", "a") as coordinator:
            await coordinator.join_group("workers", create=True)
            job = asyncio.create_task(gg.run_in_one(coordinator, "workers", work))
            await started.wait()
            await coordinator.leave_group("workers")
            await ended.wait()
            # Regaining ownership restarts the job only if `run_in_one` has not returned.
            started.clear()
            await coordinator.join_group("workers")
            await started.wait()
            assert not job.done()
        with pytest.raises(gg.CoordinatorClosed):
            await job

    asyncio.run(asyncio.wait_for(main(), LIMIT))


def test_job_moves_between_members_in_asyncio() -> None:
    async def main() -> None:
        running: list[str] = []
        all_joined = asyncio.Barrier(3)

        async def member(name: str, stop: asyncio.Event) -> None:
            async def work() -> None:
                running.append(name)
                try:
                    await asyncio.sleep(LIMIT)
                finally:
                    running.remove(name)

            async with gg.get_coordinator("gossip:///single?preset=local", name) as coordinator:
                await coordinator.join_group("workers", create=True)
                while len(await coordinator.get_members("workers")) < 3:
                    await asyncio.sleep(0.01)
                await all_joined.wait()
                job = asyncio.create_task(gg.run_in_one(coordinator, "workers", work))
                await stop.wait()
                await coordinator.leave_group("workers")
                while name in running:
                    await asyncio.sleep(0.01)
                assert not job.done(), "run_in_one must keep waiting for ownership"
            with pytest.raises(gg.CoordinatorClosed):
                await job

        stops = {name: asyncio.Event() for name in ("a", "b", "c")}
        members = [asyncio.create_task(member(name, stop)) for name, stop in stops.items()]
        remaining = set(stops)
        while remaining:
            while not running:
                await asyncio.sleep(0.01)
            (name,) = running
            assert name == gg.owner(remaining, "")
            remaining.remove(name)
            stops[name].set()
            while name in running:
                await asyncio.sleep(0.01)
        await asyncio.gather(*members)

    asyncio.run(asyncio.wait_for(main(), LIMIT))
