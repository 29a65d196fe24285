"""A simulated fleet that runs a job."""

from contextlib import asynccontextmanager

import trio

import gossipgroups as gg
from gossipgroups.testing import SimulatedNetwork
from tests.support.waiting import eventually


async def work(shard):
    await trio.sleep_forever()


@asynccontextmanager
async def fleet(*names, seeds=("a",), idle=(), **settings):
    """Run the nodes, each on the host of its first letter. All but the `idle` ones share eight shards."""
    nodes = {}

    async def node(name):
        port = 7946 if name == name[0] else 0
        options = {"seeds": [f"{seed}:7946" for seed in seeds], "config": gg.Config(**settings)}
        async with gg.open_coordinator(name, bind=f"0.0.0.0:{port}", start_alone=True, **options) as member:
            nodes[name] = member
            if name not in idle:
                await member.join_group("workers", create=True)
                await gg.run_shards(member, "workers", 8, work)
            await trio.sleep_forever()

    with SimulatedNetwork(seed=1, hosts=list("abcd")) as network:
        async with trio.open_nursery() as nursery:
            for name in names:
                nursery.start_soon(network.run, name[0], node, name)
            await eventually(lambda: len(nodes) == len(names))
            await trio.sleep(15)
            yield network, nodes
            nursery.cancel_scope.cancel()
