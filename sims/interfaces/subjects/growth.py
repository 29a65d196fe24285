"""Whether a cost grows faster than the work. Each baseline is the same operation in a smaller setting.

Pairs of nodes run on a simulated network, so the figures cover all work except socket I/O.
"""

import time
import tracemalloc
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager
from functools import partial
from itertools import count
from statistics import median

import trio
import trio.testing

from gossipgroups import BlockingCoordinator, Coordinator, get_coordinator, open_coordinator
from gossipgroups.testing import SimulatedNetwork
from sims.interfaces.hosts import url_of
from sims.interfaces.rows import BYTES, CPU, Row
from sims.interfaces.timing import Extent, compare, looped

FACTOR = 10
"""By which a baseline is smaller."""
SINGLE_JOINS = 30


def _simulate(measurement: Callable[[], Awaitable[list[float]]]) -> list[float]:
    with SimulatedNetwork(seed=1, hosts=["host"]) as network:
        clock = trio.testing.MockClock(autojump_threshold=0)
        result = trio.run(lambda: network.run("host", measurement), clock=clock)
    assert result is not None
    return result


@asynccontextmanager
async def _open_pair() -> AsyncIterator[tuple[Coordinator, Coordinator]]:
    async with (
        open_coordinator("one", seeds=()) as one,
        open_coordinator("other", seeds=str(one.node.address)) as other,
    ):
        yield one, other


async def _join_at_once(coordinator: Coordinator, joins: int, groups: int) -> None:
    async def join(number: int) -> None:
        group, member = f"group-{number % groups}", f"member-{number}"
        has_converged = await coordinator.join_group(group, member_id=member, create=True)
        assert has_converged

    async with trio.open_nursery() as nursery:
        for number in range(joins):
            nursery.start_soon(join, number)


async def _time_concurrent_joins(joins: int, groups: int) -> list[float]:
    async with _open_pair() as (one, other):
        started_at = time.process_time()
        await _join_at_once(one, joins, groups)
        await other.settle()
        return [(time.process_time() - started_at) / joins]


async def _time_single_joins(many: int) -> list[float]:
    """Return the CPU seconds of a join: at first, beside many event streams, and beside many groups."""
    names = (f"single-{number}" for number in count())

    async def time_joins() -> float:
        costs = []
        for _ in range(SINGLE_JOINS):
            started_at = time.process_time()
            await one.join_group(next(names), create=True)
            await other.settle()
            costs.append(time.process_time() - started_at)
        return median(costs)

    async with _open_pair() as (one, other):
        at_first = await time_joins()
        async with AsyncExitStack() as stack:
            for _ in range(many):
                await stack.enter_async_context(one.events())
            with_streams = await time_joins()
        await _join_at_once(one, many, many)
        return [at_first, with_streams, await time_joins()]


def _compare_blocking_calls(many: int, rounds: int) -> Iterator[Row]:
    """These nodes have no peers, because the constant cost of convergence would hide a linear scan."""
    few, loads = many // FACTOR, count()

    def join_groups(groups: int) -> BlockingCoordinator:
        coordinator = stack.enter_context(get_coordinator(url_of(""), seeds=()))
        for join in [coordinator.join_group(f"group-{number}", create=True) for number in range(groups)]:
            join.get()
        return coordinator

    def update_and_read(coordinator: BlockingCoordinator) -> None:
        coordinator.update_capabilities("group-0", next(loads)).get()
        coordinator.get_groups().get()

    with ExitStack() as stack:
        batches = {
            f"in {groups:,} groups": looped(partial(update_and_read, join_groups(groups)))
            for groups in (many, few)
        }
        yield compare(batches, rounds).row(f"an update and a read, in {many:,} groups", *batches)


def _measure_watch(members: int, watches: int) -> float:
    """Return the bytes that each watch of a group allocates."""
    with get_coordinator(url_of(""), seeds=()) as coordinator:
        for join in [coordinator.join_group("all", member_id=f"m{n}", create=True) for n in range(members)]:
            join.get()
        tracemalloc.start()
        for _ in range(watches):
            coordinator.watch_join_group("all", lambda event: None)
        coordinator.update_capabilities("all", 1, member_id="m0").get()  # after the watches have started
        allocated, _ = tracemalloc.get_traced_memory()
        tracemalloc.stop()
    return allocated / watches


def measure(extent: Extent) -> Iterator[Row]:
    """The measurements that take seconds run once."""
    many = extent.choose(100, 2000, 10_000)
    few = many // FACTOR
    _simulate(partial(_time_concurrent_joins, few, few))  # the first run includes imports
    for where, groups in (("to a new group", many), ("to one group", 1)):
        of_few = _simulate(partial(_time_concurrent_joins, few, groups))
        of_many = _simulate(partial(_time_concurrent_joins, many, groups))
        yield Row(f"each of {many:,} joins at once, {where}", CPU, of_many, f"each of {few:,}", of_few)
    at_first, with_streams, with_groups = _simulate(partial(_time_single_joins, many))
    yield Row(f"a join beside {many:,} event streams", CPU, [with_streams], "beside none", [at_first])
    yield Row(f"a join beside {many:,} groups", CPU, [with_groups], "beside none", [at_first])
    yield from _compare_blocking_calls(many, extent.rounds)
    of_many, of_few = [_measure_watch(many, few)], [_measure_watch(few, few)]
    yield Row(f"a watch of {many:,} members", BYTES, of_many, f"of {few:,}", of_few)
