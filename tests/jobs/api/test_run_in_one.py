"""`run_in_one` runs a job on one member at a time, with failover."""

from functools import partial

import pytest
import trio
from trio.testing import MockClock

import gossipgroups as gg
from gossipgroups.testing import SimulatedNetwork
from sims.harness.coordinators import open_coordinators
from sims.harness.runs import Runs

HOSTS = ["h1", "h2", "h3", "h4"]


async def test_job_fails_over_when_its_owner_crashes(autojump_clock: MockClock) -> None:
    runs = Runs()

    async def member(coordinator: gg.Coordinator) -> None:
        await coordinator.join_group("workers", create=True)
        await gg.run_in_one(coordinator, "workers", partial(runs.serve, coordinator.member_id))

    async with open_coordinators(1, HOSTS) as cluster:
        for host in HOSTS:
            cluster.launch(host, member, seeds=["h1:7946", "h2:7946"])
        while cluster.up:
            await trio.sleep(10)
            (run,) = runs.active()
            assert run.host == gg.owner(set(cluster.up), "")
            cluster.kill(run.host)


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
