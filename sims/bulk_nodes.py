"""The part of `sims.bulk` that measures many real nodes in one process, over loopback.

All nodes share one thread, so on an idle machine a start or a change lasts about as long as its CPU time. The
table has the CPU time, because that depends far less on the machine's load.
"""

from collections.abc import Sequence
from secrets import token_hex
from statistics import median
from typing import NamedTuple

import trio

from gossipgroups.formatting.tables import Table
from sims.processes.cluster import WORKER_TIMEOUT, Cluster, WorkerFailed, open_cluster
from sims.processes.progress import Progress

SIZES = (128, 256)
ROUNDS = 3
"""The number of times that a member joins and leaves."""
LIMIT = 1200.0
"""Seconds to wait for the start, and for each change."""


class Cost(NamedTuple):
    """One row of the table."""

    nodes: int
    start_seconds: float
    change_seconds: float
    unconverged: int
    idle_milliseconds: float
    kib: float | None


COLUMNS = (
    "nodes",
    "mass start, CPU s",
    "join or leave, CPU s",
    "unconverged callbacks",
    "idle CPU per node, ms/s",
    "memory per node, KiB",
)


async def measure(sizes: Sequence[int], seconds: float, progress: Progress) -> Table:
    """Measure a new cluster of each size. Raises `WorkerFailed` if a callback is missing or spurious."""
    costs = []
    for nodes in sizes:
        async with open_cluster("lan", f"bulk-{token_hex(8)}") as cluster:
            costs.append(await _measure_cluster(cluster, nodes, seconds))
        progress.step()
    note = (
        "A mass start lasts until every node sees all others. Every node watches the group that one member "
        f"joins and leaves, and the figure is the median of {2 * ROUNDS} changes."
    )
    return Table("Real nodes in one process", COLUMNS, tuple(costs), note)


async def _measure_cluster(cluster: Cluster, nodes: int, seconds: float) -> Cost:
    [worker] = await cluster.spawn(1)
    empty = await worker.request("memory", within=WORKER_TIMEOUT)
    names = [f"node-{number}" for number in range(nodes)]
    start_seconds = await _start(cluster, names)
    await cluster.request(names[0], "create", within=LIMIT)
    await cluster.observe(names)
    await trio.sleep(seconds / 4)  # lets the gossip of the start end
    before = await worker.request("counters", within=WORKER_TIMEOUT)
    await trio.sleep(seconds)
    after = await worker.request("counters", within=WORKER_TIMEOUT)
    idle_share = (after["cpu"] - before["cpu"]) / (after["at"] - before["at"])
    full = await worker.request("memory", within=WORKER_TIMEOUT)
    kib = None if full["rss"] is None else (full["rss"] - empty["rss"]) / nodes
    changes = [
        await _change(cluster, names, action, kind)
        for _ in range(ROUNDS)
        for action, kind in (("join", "joined"), ("leave", "left"))
    ]
    if cluster.ledger.unexpected:
        raise WorkerFailed(f"a callback among {nodes} nodes was spurious: {cluster.ledger.unexpected[0]}")
    change_seconds, unconverged = zip(*changes, strict=True)
    return Cost(nodes, start_seconds, median(change_seconds), sum(unconverged), 1e3 * idle_share / nodes, kib)


async def _start(cluster: Cluster, names: Sequence[str]) -> float:
    """Start a seed, and then all other nodes at once. Return the CPU time of the latter."""
    [worker], (seed, *others) = cluster.workers, names
    await cluster.open(worker, [seed], [], WORKER_TIMEOUT)
    began = await _cpu_seconds(cluster)
    await cluster.open(worker, others, [cluster.addresses[seed]], LIMIT)
    if await cluster.wait_all_live(LIMIT) is None:
        raise WorkerFailed(f"{len(names)} nodes did not see each other within {LIMIT:g} s")
    return await _cpu_seconds(cluster) - began


async def _change(cluster: Cluster, names: Sequence[str], action: str, kind: str) -> tuple[float, int]:
    """Return the CPU time until the last callback of a change, and the number of unconverged callbacks."""
    change = cluster.ledger.expect(kind, names[-1], names)
    began = await _cpu_seconds(cluster)
    await cluster.request(names[-1], action, within=LIMIT)
    if not await cluster.ledger.outcome(change, LIMIT):
        raise WorkerFailed(f"{len(change.pending)} of {len(names)} nodes did not report a {action}")
    return await _cpu_seconds(cluster) - began, change.unconverged


async def _cpu_seconds(cluster: Cluster) -> float:
    [counters] = await cluster.request_all("counters", within=WORKER_TIMEOUT)
    return float(counters["cpu"])
