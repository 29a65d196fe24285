"""The scenarios for jobs, which need whole coordinators on a `SimulatedNetwork`."""

from __future__ import annotations

import logging
from collections import defaultdict
from itertools import combinations
from unittest import mock

import trio
import trio.testing

import gossipgroups
from gossipgroups.jobs.runtime import local_job
from gossipgroups.testing import SimulatedNetwork

GROUP = "workers"
SHARDS = 16
PARTITION = 6.0
"""Seconds for which the partition lasts."""
CALM = 8.0
"""Seconds before the partition and after it."""


def split_briefly(nodes: int, seed: int) -> float:
    """Return the shard-seconds of overlap when two members are cut off for `PARTITION`."""
    hosts = [f"host{index}" for index in range(nodes)]
    runs: defaultdict[int, list[tuple[float, float]]] = defaultdict(list)

    async def work(shard: int) -> None:
        began = trio.current_time()
        try:
            await trio.sleep_forever()
        finally:
            runs[shard].append((began, trio.current_time()))

    async def member(host: str) -> None:
        async with gossipgroups.open_coordinator(host, bind="0.0.0.0:7946", seeds=hosts[:1]) as coordinator:
            await coordinator.join_group(GROUP, create=True)
            await gossipgroups.run_shards(coordinator, GROUP, SHARDS, work)

    async def main() -> None:
        with SimulatedNetwork(seed=seed, hosts=hosts) as network:
            async with trio.open_nursery() as nursery:
                for host in hosts:
                    nursery.start_soon(network.run, host, member, host)
                await trio.sleep(CALM)
                network.partition(hosts[-2:])
                await trio.sleep(PARTITION)
                network.heal()
                await trio.sleep(CALM)
                nursery.cancel_scope.cancel()

    # The expected warnings about overlapping runs would otherwise go to stderr.
    with mock.patch.object(logging, "lastResort", logging.NullHandler()):
        trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
    if len(runs) != SHARDS:
        raise AssertionError(f"only {len(runs)} of {SHARDS} shards ran (seed {seed})")
    return sum(
        max(0.0, min(one[1], other[1]) - max(one[0], other[0]))
        for intervals in runs.values()
        for one, other in combinations(intervals, 2)
    )


def steps_in_scale_up(nodes: int, seed: int) -> float:
    """Return the job steps per node when callers start in quick succession, at the pace of 2,000 callers."""
    hosts = [f"host{index}" for index in range(nodes)]

    async def work(shard: int) -> None:
        await trio.sleep_forever()

    async def member(host: str) -> None:
        async with gossipgroups.open_coordinator(host, bind="0.0.0.0:7946", seeds=hosts[:1]) as coordinator:
            await coordinator.join_group(GROUP, create=True)
            await gossipgroups.run_shards(coordinator, GROUP, SHARDS, work)

    async def main() -> None:
        with SimulatedNetwork(seed=seed, hosts=hosts) as network:
            async with trio.open_nursery() as nursery:
                for host in hosts:
                    nursery.start_soon(network.run, host, member, host)
                    await trio.sleep(CALM if host == hosts[0] else 0.05)
                await trio.sleep(CALM)
                nursery.cancel_scope.cancel()

    with (
        mock.patch.object(local_job, "UNPACED_CALLERS", local_job.UNPACED_CALLERS - 2000),
        mock.patch.object(
            local_job.LocalJob, "step", autospec=True, side_effect=local_job.LocalJob.step
        ) as step,
    ):
        trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
    return int(step.call_count) / nodes
