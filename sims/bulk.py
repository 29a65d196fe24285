"""What much at once costs: `python -m sims.bulk`.

Coordinators share a simulated network, so that virtual time waits for the processor. The figures include
all that their processes would do, but for the sockets. If one join costs more the more others there are,
something looks at all of them for each.
"""

from __future__ import annotations

import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from math import inf
from statistics import median

import click
import trio
import trio.testing
from rich.console import Console

from gossipgroups import Coordinator, open_coordinator
from gossipgroups.protocol.groups.rules import Join
from gossipgroups.protocol.registers import encode_capabilities
from gossipgroups.runtime.calls import Operation
from gossipgroups.testing import SimulatedNetwork
from sims.tables import Table

GROUPS = 4
"""The groups of many members."""
SHARE = 4
"""The cost of a join among many is compared with that among so many times fewer."""
UPDATERS, UPDATE_RATE, UPDATE_SECONDS = 8, 320, 3
"""So many members of one group update their capabilities, together so often in a second, for so long."""
NOTHING = encode_capabilities(None)
Pair = tuple[Coordinator, Coordinator]


@asynccontextmanager
async def pair() -> AsyncIterator[Pair]:
    """Two coordinators that see each other."""
    async with AsyncExitStack() as stack:
        one = await stack.enter_async_context(open_coordinator("one", seeds=()))
        seeds = [str(one.node.address)]
        other = await stack.enter_async_context(open_coordinator("other", seeds=seeds))
        while len(one.nodes()) < 2 or not await other.settle():
            await trio.sleep(0.1)
        yield one, other


async def join_all(nodes: Pair, joins: int, groups: int) -> float:
    """Join so many members to new groups at once. Returns the seconds of processor time that it takes.

    Raises `AssertionError` if not all have converged.
    """
    one, other = nodes
    begun = time.process_time()
    # An application has one member in each group. So the members are given to the node itself.
    operations = [
        one._handle.send(Operation(Join(f"group-{each % groups}", f"member-{each}", NOTHING, create=True)))
        for each in range(joins)
    ]
    converged = [await each.wait() for each in operations]
    converged.append(await other.settle())
    spent = time.process_time() - begun
    assert all(converged), f"{converged.count(False)} of {joins} joins have not converged"
    return spent


async def join_one_by_one(nodes: Pair, joins: int, name: str) -> float:
    """Join new groups one after the other. Returns the median of what each takes, in seconds."""
    one, other = nodes
    costs = []
    for each in range(joins):
        begun = time.process_time()
        await one.join_group(f"{name}-{each}", create=True)
        await other.settle()
        costs.append(time.process_time() - begun)
    return median(costs)


async def measure_at_once(joins: int, groups: int) -> float:
    """The seconds that so many joins take in a new cluster."""
    async with pair() as nodes:
        return await join_all(nodes, joins, groups)


async def measure_one_more(groups: int, streams: int, joins: int) -> tuple[float, float, float]:
    """The seconds that one join takes at first, with open event streams, and where many groups exist."""
    async with pair() as nodes:
        first = await join_one_by_one(nodes, joins, "first")
        async with AsyncExitStack() as stack:
            for _ in range(streams):
                await stack.enter_async_context(nodes[0].events())
            with_streams = await join_one_by_one(nodes, joins, "with-streams")
        await join_all(nodes, groups, groups)
        return first, with_streams, await join_one_by_one(nodes, joins, "with-groups")


async def measure_updates() -> list[float]:
    """The seconds of virtual time until each of many updates has converged. Infinity if it has not."""
    seconds: list[float] = []

    async def update(member: Coordinator, load: int) -> None:
        begun = trio.current_time()
        converged = await member.update_capabilities("busy", load)
        seconds.append(trio.current_time() - begun if converged else inf)

    async with AsyncExitStack() as stack:
        members: list[Coordinator] = []
        for number in range(UPDATERS):
            seeds = [str(each.node.address) for each in members[:1]]
            members.append(await stack.enter_async_context(open_coordinator(f"member-{number}", seeds=seeds)))
            await members[-1].join_group("busy", create=True)
        async with trio.open_nursery() as nursery:
            for number in range(UPDATE_RATE * UPDATE_SECONDS):
                nursery.start_soon(update, members[number % UPDATERS], number)
                await trio.sleep(1 / UPDATE_RATE)
    return seconds


async def measure(joins: int, groups: int, streams: int, each: int) -> Table:
    """Measure everything. Returns the table of it."""
    few = max(1, joins // SHARE)
    rows: list[tuple[str | float, ...]] = []
    for what, all_groups, few_groups in (
        ("each to a new group", joins, few),
        (f"to {GROUPS} groups", GROUPS, GROUPS),
    ):
        compared = await measure_at_once(few, few_groups)
        spent = await measure_at_once(joins, all_groups)
        rows.append((f"{joins:,} joins at once, {what}, s of processor", spent))
        rows.append((f"one of them, times one of {few:,}", spent / joins / (compared / few)))
    first, with_streams, with_groups = await measure_one_more(groups, streams, each)
    rows.append(("one join, ms of processor", 1e3 * first))
    rows.append((f"one with {streams:,} open event streams, times that", with_streams / first))
    rows.append((f"one where {groups:,} groups exist, times that", with_groups / first))
    updates = await measure_updates()
    rows.append((f"{UPDATE_RATE} updates a second by {UPDATERS} nodes, p50 in ms", 1e3 * median(updates)))
    rows.append((f"not converged, of {len(updates):,}", updates.count(inf)))
    return Table("Much at once", ("what", "figure"), tuple(rows))


@click.command(help="Measure what many joins cost two coordinators, and how soon many updates converge.")
@click.option("--joins", type=click.IntRange(1, 65_536), default=10_000, show_default=True, help="At once.")
@click.option(
    "--groups", type=click.IntRange(1, 60_000), default=8_000, show_default=True, help="That exist."
)
@click.option("--streams", type=click.IntRange(0), default=3_000, show_default=True, help="Open, of events.")
@click.option("--each", type=click.IntRange(1, 1_000), default=100, show_default=True, help="Single joins.")
def main(joins: int, groups: int, streams: int, each: int) -> None:
    """Measure and print."""
    tables: list[Table] = []
    with SimulatedNetwork(seed=1, hosts=["host"]) as network:

        async def run() -> None:
            tables.append(await measure(joins, groups, streams, each))

        trio.run(network.run, "host", run, clock=trio.testing.MockClock(autojump_threshold=0))
    Console().print(tables[0].rich())


if __name__ == "__main__":
    main()
