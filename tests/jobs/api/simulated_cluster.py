"""A cluster that runs jobs on a simulated network, in trio or in asyncio."""

import asyncio
import logging
from collections import Counter
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from functools import partial

import trio

import gossipgroups as gg
from gossipgroups.testing import SimulatedNetwork
from sims.harness.coordinators import Coordinators

HOSTS = ["a", "b", "c"]
SLOW = gg.Config.wan().but(probe_period=60, seed_interval=600)
"""Makes an hour of virtual time cheap."""


@dataclass
class Cluster:
    """Runs one program per host, and fails if a shard ever runs twice."""

    backend: str
    processes: Coordinators
    network: SimulatedNetwork
    running: dict[int, list[str]] = field(default_factory=dict)
    starts: list[str] = field(default_factory=list)
    overlaps: int = 0
    coordinators: dict[str, gg.Coordinator | gg.BlockingCoordinator] = field(default_factory=dict)

    def sleep(self, seconds):
        return (trio if self.backend == "trio" else asyncio).sleep(seconds)

    async def work(self, host, shard=0, *, cleanup=2.0):
        self.overlaps += bool(self.running.setdefault(shard, []))
        self.running[shard].append(host)
        self.starts.append(host)
        try:
            await self.sleep(1e6)
        finally:
            try:
                if self.backend == "trio":
                    with trio.CancelScope(shield=True):
                        await trio.sleep(cleanup)
                else:
                    await asyncio.sleep(cleanup)
            finally:
                self.running[shard].remove(host)

    async def gather(self, functions):
        if self.backend == "trio":
            async with trio.open_nursery() as nursery:
                for function in functions:
                    nursery.start_soon(function)
        else:
            await asyncio.gather(*(function() for function in functions))

    def shares(self):
        return Counter(host for hosts in self.running.values() for host in hosts)

    def one(self, coordinator, **options):
        work = partial(self.work, coordinator.member_id, cleanup=options.pop("cleanup", 2.0))
        return gg.run_in_one(coordinator, "g", work, **options)

    def shards(self, coordinator, count=12, **options):
        return gg.run_shards(coordinator, "g", count, partial(self.work, coordinator.member_id), **options)

    async def start(self, host, body, *, wait=10, seeds=HOSTS, **options):
        """Run `body(coordinator)` in a member of "g". The coordinator stays open afterwards."""

        async def program(coordinator):
            self.coordinators[host] = coordinator
            await coordinator.join_group("g", create=True)
            await body(coordinator)
            await self.sleep(1e6)

        self.processes.launch(host, program, in_asyncio=self.backend == "asyncio", seeds=seeds, **options)
        await trio.sleep(wait)

    @asynccontextmanager
    async def outliving(self, call, coordinator_block):
        """Run `call(coordinator)` in a task that is still running when the coordinator's block ends."""
        if self.backend == "trio":
            async with trio.open_nursery() as nursery, coordinator_block as coordinator:
                nursery.start_soon(call, coordinator)
                yield coordinator
        else:
            async with asyncio.TaskGroup() as tasks, coordinator_block as coordinator:
                tasks.create_task(call(coordinator))
                yield coordinator

    def records(self, host):
        return [name for view in self.coordinators[host]._handle.snapshot.claims.values() for name in view]


def warnings_in(caplog):
    """Omit the warning of a lone founder, because many tests start only one of the listed hosts."""
    lines = (record.getMessage() for record in caplog.records if record.levelno >= logging.WARNING)
    return [line for line in lines if "report closed ports" not in line]


async def idle(coordinator):
    pass
