"""Periodic work: extra and missed runs of several idioms, through deployments and failures.

Three replicas do work of 2 s once a minute. Each case has one event, which hits the job's owner. The events
of a condition begin at evenly spread seconds of the minute, so that one of them falls into a run.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import asdict, dataclass
from functools import partial
from importlib import import_module
from itertools import pairwise, product
from typing import TYPE_CHECKING

import trio

from gossipgroups import Coordinator, run_every, run_in_one
from gossipgroups.testing.clocks import WALL_TIME_AT_ZERO
from sims.experiments.experiment import Experiment, Row, Scale, main
from sims.harness.coordinators import Coordinators, simulate
from sims.harness.replicas import GROUP, KEY, Offer, Replicas, Work
from sims.measures.rows import numbers
from sims.scripts.extras import require
from sims.tables import Table

if TYPE_CHECKING:
    from matplotlib.figure import Figure

PERIOD, RUN_TIME = 60, 2
HOSTS, NEW_HOSTS = ["a", "b", "c"], ["d", "e", "f"]
WATCH = 150
"""Seconds after the event's start for which runs are counted."""


async def _loop_inside(coordinator: Coordinator, work: Work) -> None:
    async def job() -> None:
        while True:
            await work()
            await asyncio.sleep(PERIOD - RUN_TIME)

    await run_in_one(coordinator, GROUP, job, key=KEY)


async def _loop_around(coordinator: Coordinator, work: Work) -> None:
    while True:
        await run_in_one(coordinator, GROUP, work, key=KEY)
        await asyncio.sleep(PERIOD - RUN_TIME)


async def _apscheduler(coordinator: Coordinator, work: Work) -> None:
    async def job() -> None:
        scheduler = import_module("apscheduler.schedulers.asyncio").AsyncIOScheduler(timezone="UTC")
        scheduler.add_job(work, "cron", second=0)
        scheduler.start()
        try:
            await asyncio.Event().wait()
        finally:
            scheduler.shutdown()

    await run_in_one(coordinator, GROUP, job, key=KEY)


async def _run_every(coordinator: Coordinator, work: Work) -> None:
    await run_every(coordinator, GROUP, PERIOD, work, key=KEY)


IDIOMS: dict[str, Offer] = {
    "run_every": _run_every,
    "a loop with a sleep inside the job": _loop_inside,
    "a loop around run_in_one": _loop_around,
    "APScheduler's cron inside the job": _apscheduler,
}


async def _replace_hosts(replicas: Replicas) -> None:
    for old, new in zip(HOSTS, NEW_HOSTS, strict=True):
        replicas.start(new)
        await trio.sleep(5)
        await replicas.stop(old)


async def _crash(replicas: Replicas) -> None:
    await replicas.kill(host := replicas.owner())
    await trio.sleep(2)
    replicas.start(host)


async def _lose_host(replicas: Replicas) -> None:
    await replicas.kill(replicas.owner(), silent=True)


async def _cut(replicas: Replicas) -> None:
    replicas.processes.network.partition({replicas.owner()})
    await trio.sleep(40)
    replicas.processes.network.heal()


async def _pause(replicas: Replicas) -> None:
    replicas.processes.network.pause(host := replicas.owner())
    await trio.sleep(40)
    replicas.processes.network.resume(host)


async def _stop_all(replicas: Replicas) -> None:
    for host in HOSTS:
        await replicas.stop(host)
    await trio.sleep(20)
    for host in HOSTS:
        replicas.start(host)


EVENTS: dict[str, Callable[[Replicas], Awaitable[None]]] = {
    "rollout": Replicas.roll,
    "rollout to new hosts": _replace_hosts,
    "crash": _crash,
    "lost host": _lose_host,
    "cut, 40 s": _cut,
    "pause, 40 s": _pause,
    "all down, 20 s": _stop_all,
}


@dataclass(frozen=True, slots=True)
class Case:
    """One event, which begins at this second of a minute."""

    idiom: str
    event: str
    second: float
    seed: int


def cases(scale: Scale) -> list[Case]:
    """Return the cases."""
    require("apscheduler")
    count, events = (1, ["rollout"]) if scale.quick else (12, list(EVENTS))
    return [
        Case(idiom, event, 1 + number * PERIOD / count, scale.seed + number)
        for idiom, event, number in product(IDIOMS, events, range(count))
    ]


async def _play(case: Case, processes: Coordinators) -> list[Row]:
    replicas = Replicas(processes, IDIOMS[case.idiom], RUN_TIME, options={"seeds": HOSTS})
    for host in HOSTS:
        await trio.sleep(1)
        replicas.start(host)
    began = PERIOD + -WALL_TIME_AT_ZERO % PERIOD + case.second
    await trio.sleep_until(began)
    await EVENTS[case.event](replicas)
    await trio.sleep_until(began + WATCH)
    starts = sorted(run.began for run in replicas.runs if run.is_complete)
    starts = starts[sum(start < began for start in starts) - 1 :]
    gaps = [later - earlier for earlier, later in pairwise(starts)]
    last_gap = began + WATCH - starts[-1] - PERIOD / 2 - RUN_TIME  # the next run may only be late
    missed = sum(round(gap / PERIOD) - 1 for gap in [*gaps, last_gap] if gap > 1.5 * PERIOD)
    return [{**asdict(case), "extra": sum(gap < PERIOD / 2 for gap in gaps), "missed": missed}]


def run(case: Case) -> list[Row]:
    """Run one case and return its row."""
    logging.disable(logging.CRITICAL)
    try:
        return simulate(partial(_play, case), case.seed, HOSTS + NEW_HOSTS)
    finally:
        logging.disable(logging.NOTSET)


def _total(rows: Sequence[Row], column: str, **values: str) -> int:
    return int(sum(numbers([row for row in rows if values.items() <= row.items()], column)))


def _labels(rows: Sequence[Row], column: str) -> list[str]:
    return list(dict.fromkeys(str(row[column]) for row in rows))


def tables(rows: Sequence[Row]) -> list[Table]:
    """Tabulate the idioms against the events."""

    def cell(**values: str) -> str:
        return f"{_total(rows, 'extra', **values)} / {_total(rows, 'missed', **values)}"

    idioms, events = _labels(rows, "idiom"), _labels(rows, "event")
    return [
        Table(
            f"Extra / missed runs in {len(rows) // len(idioms) // len(events)} events",
            ("idiom", *events),
            tuple((idiom, *(cell(idiom=idiom, event=event) for event in events)) for idiom in idioms),
            "An extra run is complete, and began within 30 s of the last. A miss is a gap of over 90 s.",
        )
    ]


def plot(rows: Sequence[Row], figure: Figure) -> str:
    """Plot the totals of each idiom."""
    axes, idioms = figure.subplots(), _labels(rows, "idiom")
    extra, missed = ([_total(rows, name, idiom=idiom) for idiom in idioms] for name in ("extra", "missed"))
    axes.barh(idioms, extra, label="extra")
    axes.barh(idioms, missed, left=extra, label="missed")
    axes.set(xlabel="runs")
    return f"In {len(rows) // len(idioms)} events, {idioms[0]} adds {extra[0]} runs and misses {missed[0]}"


EXPERIMENT = Experiment(
    name="periodic",
    title="Periodic work through deployments and failures",
    source="goal: run_every neither repeats nor misses a run in a rollout, a crash or the loss of a host",
    cases=cases,
    run=run,
    tables=tables,
    plot=plot,
    about="Three replicas do work of 2 s once a minute, and one event hits the job's owner.",
)

if __name__ == "__main__":
    main("periodic")
