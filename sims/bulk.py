"""Benchmark of bulk operations: `python -m sims.bulk`.

Clusters run on a simulated network, so CPU load does not affect virtual time. Their results cover all work
except socket I/O. A per-join cost that grows with the number of joins indicates a linear scan.
`bulk_hosted.py` and `bulk_nodes.py` add the measurements on real processes.
"""

import time
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager
from dataclasses import replace
from math import inf
from secrets import token_hex
from statistics import median

import click
import trio
import trio.testing

from gossipgroups import BlockingCoordinator, Coordinator, get_coordinator, open_coordinator
from gossipgroups.formatting.tables import Table
from gossipgroups.protocol.groups.rules import Join
from gossipgroups.protocol.registers import encode_capabilities
from gossipgroups.runtime.calls import Operation
from gossipgroups.testing import SimulatedNetwork
from sims import bulk_hosted, bulk_nodes
from sims.processes.progress import Lines
from sims.scripts.catalogue import announce
from sims.scripts.command import LongCommand

GROUPS = 4
"""Number of groups in the scenario with many members per group."""
BASELINE_DIVISOR = 4
"""Ratio of joins in the main run to joins in the baseline run."""
UPDATERS, UPDATE_RATE, UPDATE_SECONDS = 8, 320, 3
"""Number of members that update their capabilities, their total updates per second, and the duration."""
GROUP_RATIO = 10
"""Ratio of groups between the two coordinators whose updates and reads are compared."""
PASSES = 5
"""Number of times that each of them is timed, in alternation."""
NO_CAPABILITIES = encode_capabilities(None)
Pair = tuple[Coordinator, Coordinator]


@asynccontextmanager
async def pair() -> AsyncIterator[Pair]:
    """Open two coordinators and wait until they discover each other."""
    async with AsyncExitStack() as stack:
        one = await stack.enter_async_context(open_coordinator("one", seeds=()))
        seeds = [str(one.node.address)]
        other = await stack.enter_async_context(open_coordinator("other", seeds=seeds))
        while len(one.nodes()) < 2 or not await other.settle():
            await trio.sleep(0.1)
        yield one, other


async def join_all(nodes: Pair, joins: int, groups: int) -> float:
    """Join members to new groups concurrently and return the CPU time in seconds.

    Raises `AssertionError` if any join fails to converge.
    """
    one, other = nodes
    started_at = time.process_time()
    # Submit directly to the node, so that the cost excludes a task for each join.
    operations = [
        one._handle.send(
            Operation(Join(f"group-{index % groups}", f"member-{index}", NO_CAPABILITIES, create=True))
        )
        for index in range(joins)
    ]
    converged = [await operation.wait() for operation in operations]
    converged.append(await other.settle())
    spent = time.process_time() - started_at
    assert all(converged), f"{converged.count(False)} of {joins} joins did not converge"
    return spent


async def join_sequentially(nodes: Pair, joins: int, name: str) -> float:
    """Join new groups sequentially and return the median CPU seconds per join."""
    one, other = nodes
    costs = []
    for index in range(joins):
        started_at = time.process_time()
        await one.join_group(f"{name}-{index}", create=True)
        await other.settle()
        costs.append(time.process_time() - started_at)
    return median(costs)


async def measure_concurrent(joins: int, groups: int) -> float:
    """Return the CPU seconds taken by concurrent joins in a new cluster."""
    async with pair() as nodes:
        return await join_all(nodes, joins, groups)


async def measure_single_join(groups: int, streams: int, joins: int) -> tuple[float, float, float]:
    """Return the CPU seconds per join at baseline, with many open event streams, and with many groups."""
    async with pair() as nodes:
        first = await join_sequentially(nodes, joins, "first")
        async with AsyncExitStack() as stack:
            for _ in range(streams):
                await stack.enter_async_context(nodes[0].events())
            with_streams = await join_sequentially(nodes, joins, "with-streams")
        await join_all(nodes, groups, groups)
        return first, with_streams, await join_sequentially(nodes, joins, "with-groups")


def measure_update_and_read(groups: int, rounds: int) -> list[tuple[str, float]]:
    """Return table rows that compare one update and one read in `groups` groups with a tenth as many.

    This uses the blocking API without peers, because the constant cost of convergence would hide a linear
    scan. The two coordinators take turns, so that a change in CPU speed affects both.
    """
    few = max(1, groups // GROUP_RATIO)
    costs: dict[BlockingCoordinator, list[float]] = {}
    with ExitStack() as stack:
        for count in (few, groups):
            member = stack.enter_context(get_coordinator(f"gossip:///bulk-{token_hex(8)}", "member"))
            for join in [member.join_group(f"group-{index}", create=True) for index in range(count)]:
                join.get()
            costs[member] = []
        for member, samples in [*costs.items()] * PASSES:
            for _ in range(rounds):
                started_at = time.process_time()
                _ = member.update_capabilities(f"group-{len(samples) % few}", len(samples))
                member.get_groups().get()
                samples.append(time.process_time() - started_at)
    in_few, in_many = map(median, costs.values())
    return [
        (f"one update and one read in {groups:,} groups, CPU ms", 1e3 * in_many),
        (f"cost relative to {few:,} groups", in_many / in_few),
    ]


async def measure_updates() -> list[float]:
    """Return each update's convergence time in virtual seconds, or infinity if it did not converge."""
    seconds: list[float] = []

    async def update(member: Coordinator, load: int) -> None:
        started_at = trio.current_time()
        converged = await member.update_capabilities("busy", load)
        seconds.append(trio.current_time() - started_at if converged else inf)

    async with AsyncExitStack() as stack:
        members: list[Coordinator] = []
        for number in range(UPDATERS):
            seeds = [str(peer.node.address) for peer in members[:1]]
            members.append(await stack.enter_async_context(open_coordinator(f"member-{number}", seeds=seeds)))
            await members[-1].join_group("busy", create=True)
        async with trio.open_nursery() as nursery:
            for number in range(UPDATE_RATE * UPDATE_SECONDS):
                nursery.start_soon(update, members[number % UPDATERS], number)
                await trio.sleep(1 / UPDATE_RATE)
    return seconds


async def measure(joins: int, groups: int, streams: int, each: int) -> Table:
    """Run all benchmarks and return the results table."""
    few = max(1, joins // BASELINE_DIVISOR)
    rows: list[tuple[str | float, ...]] = []
    for label, all_groups, few_groups in (
        ("each to a new group", joins, few),
        (f"to {GROUPS} groups", GROUPS, GROUPS),
    ):
        compared = await measure_concurrent(few, few_groups)
        spent = await measure_concurrent(joins, all_groups)
        rows.append((f"{joins:,} concurrent joins, {label}, CPU s", spent))
        rows.append((f"cost per join, relative to {few:,} joins", spent / joins / (compared / few)))
    first, with_streams, with_groups = await measure_single_join(groups, streams, each)
    rows.append(("single join, CPU ms", 1e3 * first))
    rows.append((f"relative cost with {streams:,} open event streams", with_streams / first))
    rows.append((f"relative cost when {groups:,} groups exist", with_groups / first))
    updates = await measure_updates()
    rows.append((f"{UPDATE_RATE} updates per second by {UPDATERS} nodes, p50 in ms", 1e3 * median(updates)))
    rows.append((f"not converged, of {len(updates):,}", updates.count(inf)))
    return Table("Bulk operations", ("metric", "value"), tuple(rows))


@click.command(
    cls=LongCommand,
    script="sims.bulk",
    help="Measure bulk joins and frequent updates, hosted members on real processes, and many real "
    "nodes in one process.",
)
@click.option(
    "--joins",
    type=click.IntRange(1, 65_536),
    default=10_000,
    show_default=True,
    help="Number of concurrent joins.",
)
@click.option(
    "--groups",
    type=click.IntRange(1, 60_000),
    default=8_000,
    show_default=True,
    help="Number of groups to create before timing individual joins.",
)
@click.option(
    "--streams",
    type=click.IntRange(0),
    default=3_000,
    show_default=True,
    help="Number of event streams to open before timing individual joins.",
)
@click.option(
    "--each",
    type=click.IntRange(1, 1_000),
    default=100,
    show_default=True,
    help="Number of individual joins and updates to time.",
)
@click.option(
    "--joined",
    type=click.IntRange(1, 60_000),
    default=5_000,
    show_default=True,
    help="Number of groups to join before timing updates and reads.",
)
@click.option("--only", type=click.Choice(["operations", "hosted", "nodes"]), help="Run one of the parts.")
@click.option(
    "--per-process",
    type=click.IntRange(1, 100),
    default=50,
    show_default=True,
    help="Number of hosted members per process to compare with a coordinator each.",
)
@click.option(
    "--members",
    type=click.IntRange(bulk_hosted.PROCESSES * bulk_hosted.BASELINE_DIVISOR, 20_000),
    default=10_000,
    show_default=True,
    help="Number of hosted members in the large group.",
)
@click.option(
    "--rate",
    "rates",
    type=click.IntRange(1, 10_000),
    multiple=True,
    default=bulk_hosted.RATES,
    show_default=True,
    help="Joins and leaves per second to try in the large group. Can be repeated.",
)
@click.option(
    "--nodes",
    "cluster_sizes",
    type=click.IntRange(2),
    multiple=True,
    default=bulk_nodes.SIZES,
    show_default=True,
    help="Number of real nodes to start in one process. Can be repeated.",
)
@click.option(
    "--seconds",
    type=click.FloatRange(0.1, 600),
    default=20,
    show_default=True,
    help="Time for which to observe each idle cluster. Each rate lasts half as long.",
)
def main(  # noqa: PLR0913
    joins: int,
    groups: int,
    streams: int,
    each: int,
    joined: int,
    *,
    only: str | None,
    per_process: int,
    members: int,
    rates: Sequence[int],
    cluster_sizes: Sequence[int],
    seconds: float,
) -> None:
    """Run the benchmark and print the results."""
    sizes = {
        "operations": f"{joins:,} joins",
        "hosted": f"{members:,} hosted members",
        "nodes": f"{max(cluster_sizes):,} nodes",
    }
    steps = {"operations": 1, "hosted": bulk_hosted.CLUSTERS + len(rates), "nodes": len(cluster_sizes)}
    parts = [only] if only else list(sizes)
    announce("sims.bulk", ", ".join(sizes[part] for part in parts))
    progress = Lines(sum(steps[part] for part in parts), "steps")
    if "operations" in parts:
        click.echo(_measure_operations(joins, groups, streams, each, joined).text())
        progress.step()
    if "hosted" in parts:
        click.echo(trio.run(bulk_hosted.compare_with_coordinators, per_process, seconds, progress).text())
        for table in trio.run(bulk_hosted.measure_large_group, members, rates, seconds, progress):
            click.echo(table.text())
    if "nodes" in parts:
        click.echo(trio.run(bulk_nodes.measure, cluster_sizes, seconds, progress).text())


def _measure_operations(joins: int, groups: int, streams: int, each: int, joined: int) -> Table:
    tables: list[Table] = []
    with SimulatedNetwork(seed=1, hosts=["host"]) as network:

        async def run() -> None:
            tables.append(await measure(joins, groups, streams, each))

        trio.run(network.run, "host", run, clock=trio.testing.MockClock(autojump_threshold=0))
    rows = (*tables[0].rows, *measure_update_and_read(joined, each))
    return replace(tables[0], rows=rows)


if __name__ == "__main__":
    main()
