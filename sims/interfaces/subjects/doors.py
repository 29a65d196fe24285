"""Simulated hosts start at once and offer one job. The seeds name three of them.

In the baseline, those three bind the seeds' port, as daemons would. Otherwise they are found at their doors.
"""

import time
from collections.abc import Iterator

import trio
import trio.testing

from gossipgroups import open_coordinator, run_in_one
from gossipgroups.settings.url import DEFAULT_PORT
from gossipgroups.testing import SimulatedNetwork
from sims.interfaces.rows import CPU, VIRTUAL, Row
from sims.interfaces.timing import Extent
from sims.processes.cluster import WORKER_TIMEOUT

SEEDS = 3


def _start_cluster(count: int, seed_port: int) -> tuple[float, float]:
    """Return the virtual seconds and the CPU seconds until the job starts."""
    hosts = [f"host-{number}" for number in range(count)]
    results: list[tuple[float, float]] = []
    has_started = trio.Event()

    async def job() -> None:
        results.append((trio.current_time(), time.process_time() - used))
        has_started.set()
        await trio.sleep_forever()

    async def work(host: str) -> None:
        port = seed_port if host in hosts[:SEEDS] else 0
        async with open_coordinator(host, seeds=hosts[:SEEDS], bind=f":{port}") as coordinator:
            await coordinator.join_group("all", create=True)
            await run_in_one(coordinator, "all", job)

    async def run_hosts() -> None:
        async with trio.open_nursery() as nursery:
            for host in hosts:
                nursery.start_soon(network.run, host, work, host)
            with trio.fail_after(WORKER_TIMEOUT):
                await has_started.wait()
            nursery.cancel_scope.cancel()

    with SimulatedNetwork(seed=1, hosts=hosts) as network:
        used = time.process_time()
        trio.run(run_hosts, clock=trio.testing.MockClock(autojump_threshold=0))
    return results[0]


def compare_cold_starts(count: int) -> Iterator[Row]:
    """Each cluster starts once, because a large one takes seconds."""
    _start_cluster(SEEDS, 0)  # the first run includes imports
    at_doors, at_ports = _start_cluster(count, 0), _start_cluster(count, DEFAULT_PORT)
    for measure, ours, theirs in zip((VIRTUAL, CPU), at_doors, at_ports, strict=True):
        yield Row(f"the first job of {count} cold hosts", measure, [ours], "fixed ports", [theirs])


def measure(extent: Extent) -> Iterator[Row]:
    for count in extent.choose([3], [3, 30], [100]):
        yield from compare_cold_starts(count)
