"""The CPU time of three processes, when the third joins a job and leaves it.

The floor divides the parts by kinship's rendezvous hashing in each member, and starts and cancels one
member's share of asyncio tasks.
"""

import asyncio
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from importlib import import_module
from itertools import cycle, product

from gossipgroups import KeySet, get_coordinator, runners
from sims.interfaces.hosts import url_of
from sims.interfaces.peer import Peer
from sims.interfaces.rows import CPU, Row
from sims.interfaces.services import Services
from sims.interfaces.subjects.idle import start_cluster
from sims.interfaces.timing import Extent, compare, cpu_time_of, looped, time_once, wait_until

MEMBERS = ("alice", "bob", "carol")
FLOOR = "hashing and tasks (floor)"
TOLERANCE = 0.25
"""By which a member's share may differ from an equal one. A job balances shards, not keys."""

rendezvous = import_module("kinship.rendezvous")  # not installed where types are checked


async def _run_floor(count: int) -> None:
    for _, part in product(MEMBERS, range(count)):
        rendezvous.owner(str(part), MEMBERS)
    tasks = [asyncio.create_task(asyncio.Event().wait()) for _ in range(count // len(MEMBERS))]
    await asyncio.sleep(0)
    for task in tasks:
        task.cancel()
    await asyncio.wait(tasks)


def wait_for_balance(workers: Sequence[Peer], count: int) -> None:
    """Wait until every part runs, the shares are about equal, and none has changed since the last look."""
    share = count / len(workers)
    running: list[int] = []

    def is_balanced() -> bool:
        nonlocal running
        previous, running = running, [worker.call(Services.wait_for_count) for worker in workers]
        is_even = all(abs(parts - share) <= TOLERANCE * share for parts in running)
        return sum(running) == count and is_even and running == previous

    try:
        wait_until(is_balanced, "the job's balance", interval=0.5)
    except TimeoutError as error:
        error.add_note(f"the members run {running} of {count} parts")
        raise


def _compare_runners(seed: str, count: int, rounds: int) -> Row:
    with get_coordinator(url_of(seed)) as coordinator:
        batches = {
            "runners": looped(lambda: runners(coordinator, "all", count)[7]),
            "kinship's rendezvous": looped(lambda: rendezvous.owner("7", MEMBERS[:2])),
        }
        return compare(batches, rounds).row(f"one lookup in `runners`, {count:,} shards", *batches)


def _compare_replacements(count: int, rounds: int) -> Row:
    names = [f"tenant-{number}" for number in range(count)]
    keys, lists = KeySet(names), cycle([names[1:], names])
    batches = {
        "replace": looped(lambda: keys.replace(next(lists))),
        "encoding the keys (floor)": looped(lambda: {name.encode() for name in names}),
    }
    return compare(batches, rounds).row(f"`KeySet.replace` that changes one of {count:,} keys", *batches)


def _measure_job(kind: str, count: int, rounds: int) -> Iterator[Row]:
    with ExitStack() as stack:
        seed, peers = start_cluster(stack, len(MEMBERS))
        *others, third = peers
        pids = [peer.pid for peer in peers]
        for peer in others:
            peer.call(Services.start_job, "all", kind, count)
        wait_for_balance(others, count)
        for verb, workers in (("joins", peers), ("leaves", others)):
            used = cpu_time_of(pids)
            if third in workers:
                third.call(Services.start_job, "all", kind, count)
            else:
                third.call(Services.cancel_job)
            wait_for_balance(workers, count)
            used = cpu_time_of(pids) - used
            floor, _ = time_once(lambda: asyncio.run(_run_floor(count)))
            yield Row(f"a member {verb}, {count:,} {kind}", CPU, [used], FLOOR, [floor])
        if kind == "shards":
            yield _compare_runners(seed, count, rounds)


def measure(extent: Extent) -> Iterator[Row]:
    """Each change is made once, because it takes seconds."""
    shards, keys = extent.choose((64, 1000), (256, 10_000), (1024, 30_000))
    yield from _measure_job("shards", shards, extent.rounds)
    yield from _measure_job("keys", keys, extent.rounds)
    yield _compare_replacements(keys, extent.rounds)
