"""Periodic jobs in three processes. All of them tick at the same moment, which is the worst case."""

import asyncio
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import ExitStack
from itertools import chain, product

from sims.interfaces.peer import open_peer
from sims.interfaces.rows import CPU, ELAPSED, Row
from sims.interfaces.services import Services
from sims.interfaces.timing import Extent, cpu_time_of, wait_until

PERIOD = 3.0
FLOOR = "asyncio.sleep (floor)"


async def _time_floor(count: int) -> tuple[float, float]:
    """Return the CPU seconds of tasks that sleep until the same moment, and how late the last one wakes."""

    async def sleep() -> float:
        await asyncio.sleep(due - time.time())
        return time.time() - due

    due, used = time.time() + 0.1, time.process_time()
    delay = max(await asyncio.gather(*(sleep() for _ in range(count))))
    return time.process_time() - used, delay


def compare_ticks(host: str, count: int, rounds: int) -> Iterator[Row]:
    delays: defaultdict[float, list[float]] = defaultdict(list)

    def read_latest_starts() -> list[float]:
        for tick, delay in chain.from_iterable(peer.call(Services.take_delays) for peer in peers):
            delays[tick].append(delay)
        return [max(delays[tick]) for tick in sorted(delays) if len(delays[tick]) == count]

    with ExitStack() as stack:
        first, *peers = (stack.enter_context(open_peer()) for _ in range(4))
        seed = first.call(Services.start)
        for peer in peers:
            peer.call(Services.start_periodic_jobs, seed, host, count, PERIOD)
        # The first complete ticks may coincide with the spreading of the jobs.
        wait_until(lambda: len(read_latest_starts()) > 1, "two ticks of all jobs", interval=0.7)
        used = []
        for _ in range(rounds):
            before = cpu_time_of(peer.pid for peer in peers)
            time.sleep(PERIOD)
            used.append(cpu_time_of(peer.pid for peer in peers) - before)
        latest = read_latest_starts()[-rounds:]
    floors = [asyncio.run(_time_floor(count)) for _ in used]
    what = f"{count:,} periodic jobs, {host}"
    yield Row(f"a tick of {what}", CPU, used, FLOOR, [cpu for cpu, _ in floors])
    yield Row(
        f"the last start of {what}", ELAPSED, latest, FLOOR, [late for _, late in floors[: len(latest)]]
    )


def measure(extent: Extent) -> Iterator[Row]:
    for count, host in product(extent.choose([3], [10, 100], [1000]), ("asyncio", "trio", "threads")):
        yield from compare_ticks(host, count, extent.rounds)
