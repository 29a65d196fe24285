"""Simulated clusters whose members answer requests."""

from contextlib import AsyncExitStack, asynccontextmanager

import trio

import gossipgroups as gg


def host(index):
    return f"10.0.0.{index + 1}"


def echo(sender, value):
    return value


@asynccontextmanager
async def cluster(size, handler=echo, **options):
    """Run members n0, n1, … of group "g", which answer topic "t"."""
    async with AsyncExitStack() as stack:
        members = []
        for index in range(size):
            opening = gg.open_coordinator(f"n{index}", bind=f"{host(index)}:7946", seeds=host(0), **options)
            members.append(await stack.enter_async_context(opening))
            members[-1].answer("g", "t", handler)
            await members[-1].join_group("g", create=True)
        yield members


async def gather(*awaitables):
    results = []

    async def collect(awaitable):
        results.append(await awaitable)

    async with trio.open_nursery() as nursery:
        for awaitable in awaitables:
            nursery.start_soon(collect, awaitable)
    return results
