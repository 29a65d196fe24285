"""Simulated clusters whose coordinators host many members."""

from contextlib import asynccontextmanager
from functools import partial

import trio

from sims.harness.coordinators import open_coordinators


@asynccontextmanager
async def cluster(names, **options):
    """Yield the network, a nursery, and a coordinator on each host."""
    async with open_coordinators(1, tuple(names)) as hosts:
        started = [await hosts.start(name, bind="127.0.0.1:0", **options) for name in names]
        yield hosts.network, hosts.nursery, *started


async def host_many(coordinator, count, prefix="m"):
    async with trio.open_nursery() as nursery:
        for number in range(count):
            nursery.start_soon(
                partial(coordinator.join_group, "g", create=True, member_id=f"{prefix}{number}")
            )
