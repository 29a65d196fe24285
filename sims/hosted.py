"""Measures the start-up, the idle cost and the sustained rate of hosted members, on real processes.

Every cluster has new processes. Its start-up lasts from the first coordinator until all of them see every
member, so it excludes the start of the interpreters.
"""

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import partial
from math import inf, nan
from secrets import token_hex
from statistics import mean
from typing import NamedTuple

import click
import trio

from sims.measures.quantile import quantile
from sims.processes.cluster import WORKER_TIMEOUT, Cluster, open_cluster
from sims.processes.progress import Lines, Progress
from sims.scripts.catalogue import announce
from sims.scripts.command import LongCommand
from sims.tables import Table

PROCESSES = 4
CLUSTERS = 5
"""The number of clusters that a run starts. Each is a step of its progress, as is each rate."""
BASELINE_DIVISOR = 4
"""Ratio of members between the two clusters whose start-up costs are compared."""
RATES = (100, 300, 1000)
"""Joins and leaves per second in the whole cluster."""
MAX_DELAY = 1.0
"""A rate is sustained if all changes converge, 99 % of them within this many seconds of being due."""


class Cost(NamedTuple):
    """The mean cost per process."""

    startup_seconds: float
    idle_percent: float
    idle_bytes_per_second: float


COST_LABELS = ("start-up CPU, s", "idle CPU, % of a core", "idle traffic, B/s")


@dataclass(frozen=True)
class Started:
    """A cluster whose members have all joined."""

    cluster: Cluster
    startup_seconds: float

    async def measure_cost(self, seconds: float) -> Cost:
        """Let the gossip of the start-up end, and then observe the idle cluster."""
        await trio.sleep(seconds / 4)
        before = await _read_counters(self.cluster)
        await trio.sleep(seconds)
        after = await _read_counters(self.cluster)
        elapsed, cpu, sent = (after[key] - before[key] for key in ("at", "cpu", "sent_bytes"))
        return Cost(self.startup_seconds, 100 * cpu / elapsed, sent / elapsed)

    async def measure_rates(self, rates: Sequence[int], seconds: float) -> list[tuple[str | float, ...]]:
        """Return a table row for each rate. A higher rate can do better, because only floods are batched."""
        rows: list[tuple[str | float, ...]] = []
        for rate in sorted(rates):
            replies = await self.cluster.request_all(
                "churn", within=seconds + WORKER_TIMEOUT, rate=rate / PROCESSES, seconds=seconds
            )
            delays = sorted(delay for reply in replies for delay in reply["delays"])
            unconverged = sum(reply["unconverged"] for reply in replies)
            p50, p99 = (quantile(delays, fraction) or inf for fraction in (0.5, 0.99))
            percent = 100 * mean(reply["load"] for reply in replies)
            is_sustained = not unconverged and p99 <= MAX_DELAY
            rows.append((rate, 1e3 * p50, 1e3 * p99, unconverged, percent, "yes" if is_sustained else "no"))
        return rows


async def _read_counters(cluster: Cluster) -> dict[str, float]:
    replies = [await worker.request("counters", within=WORKER_TIMEOUT) for worker in cluster.workers]
    return {key: mean(reply[key] for reply in replies) for key in ("at", "cpu", "sent_bytes")}


@asynccontextmanager
async def start(members: int, *, is_hosted: bool = True) -> AsyncIterator[Started]:
    """Start a cluster with this many members per process."""
    async with open_cluster("lan", f"hosted-{token_hex(8)}") as cluster:
        workers = await cluster.spawn(PROCESSES)
        before = await _read_counters(cluster)
        names = [f"node-{number}" for number in range(PROCESSES * (1 if is_hosted else members))]
        seed = names.pop()
        await cluster.open(workers[-1], [seed], [], WORKER_TIMEOUT)
        await cluster.request(seed, "create", within=WORKER_TIMEOUT)
        for index, worker in enumerate(workers):
            await cluster.open(worker, names[index::PROCESSES], [cluster.addresses[seed]], WORKER_TIMEOUT)
        request_all = partial(cluster.request_all, within=WORKER_TIMEOUT)
        await request_all("populate", hosted=members if is_hosted else None)
        await request_all("populated", count=PROCESSES * members)
        yield Started(cluster, (await _read_counters(cluster))["cpu"] - before["cpu"])


def _ratio(cost: float, baseline: float) -> float:
    return cost / baseline if baseline > 0 else nan


def _compare(baseline: Cost, cost: Cost) -> tuple[tuple[str | float, ...], ...]:
    return tuple(zip(COST_LABELS, baseline, cost, map(_ratio, cost, baseline), strict=True))


async def compare_with_coordinators(members: int, seconds: float, progress: Progress) -> Table:
    """Compare this many hosted members per process with as many coordinators."""
    costs = []
    for is_hosted in (False, True):
        async with start(members, is_hosted=is_hosted) as started:
            costs.append(await started.measure_cost(seconds))
        progress.step()
    title = f"{members:,} members in each of {PROCESSES} processes"
    return Table(title, ("per process", "a coordinator each", "hosted", "ratio"), _compare(*costs))


async def measure_large_group(
    members: int, rates: Sequence[int], seconds: float, progress: Progress
) -> list[Table]:
    """Measure the start-up, idle cost and sustained rate of a cluster with this many hosted members."""
    many = members // PROCESSES
    few = many // BASELINE_DIVISOR
    async with start(0) as started:
        empty = await started.measure_cost(seconds)
    progress.step()
    async with start(few) as started:
        baseline = started.startup_seconds
    progress.step()
    async with start(many) as started:
        full = await started.measure_cost(seconds)
        progress.step()
        rate_rows = []
        for rate in sorted(rates):
            rate_rows += await started.measure_rates([rate], seconds / 2)
            progress.step()
    with_few, with_many = (
        1e3 * (spent - empty.startup_seconds) / (PROCESSES * count)
        for spent, count in ((baseline, few), (full.startup_seconds, many))
    )
    size = f"{PROCESSES * many:,} members"
    return [
        Table("A large group", ("per process", "empty", size, "ratio"), _compare(empty, full)),
        Table(
            "Start-up cost above that of an empty group",
            ("per process", f"{PROCESSES * few:,} members", size, "ratio"),
            (("CPU per member, ms", with_few, with_many, _ratio(with_many, with_few)),),
        ),
        Table(
            f"Joins and leaves among {size}, for {seconds / 2:g} s",
            ("per second", "p50, ms", "p99, ms", "not converged", "CPU each, %", "sustained"),
            tuple(rate_rows),
        ),
    ]


@click.command(cls=LongCommand, script="sims.hosted", help=__doc__)
@click.option(
    "--per-process",
    type=click.IntRange(1, 100),
    default=50,
    show_default=True,
    help="Number of hosted members per process to compare with a coordinator each.",
)
@click.option(
    "--members",
    type=click.IntRange(PROCESSES * BASELINE_DIVISOR, 20_000),
    default=10_000,
    show_default=True,
    help="Number of hosted members in the large group.",
)
@click.option(
    "--rate",
    "rates",
    type=click.IntRange(1, 10_000),
    multiple=True,
    default=RATES,
    show_default=True,
    help="Joins and leaves per second to try in the large group. Can be repeated.",
)
@click.option(
    "--seconds",
    type=click.FloatRange(0.1, 600),
    default=20,
    show_default=True,
    help="Time for which to observe each idle cluster. Each rate lasts half as long.",
)
def main(per_process: int, members: int, rates: Sequence[int], seconds: float) -> None:
    announce("sims.hosted", f"{members:,} hosted members")
    progress = Lines(CLUSTERS + len(rates), "steps")
    click.echo(trio.run(compare_with_coordinators, per_process, seconds, progress).text())
    for table in trio.run(measure_large_group, members, rates, seconds, progress):
        click.echo(table.text())


if __name__ == "__main__":
    main(prog_name="python -m sims.hosted")
