"""The scenario for jobs, which needs whole coordinators on a `SimulatedNetwork`."""

from __future__ import annotations

import logging
from collections import defaultdict
from itertools import combinations
from unittest import mock

import trio
import trio.testing

import gossipgroups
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
