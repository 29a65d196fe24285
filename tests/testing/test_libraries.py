"""Programs that are built on common libraries get true and repeatable verdicts.

Each program records an event about every 10 s. Its wrong form configures the library to do so twice as often.
"""

import asyncio
import threading
import time
from contextlib import suppress
from functools import partial
from itertools import pairwise

import pytest
import trio

from gossipgroups.testing import Crash, Schedule, Start, Wait
from gossipgroups.testing.real_threads import TASKS

HOSTS = ("alpha", "beta")
PERIOD = 10
SLEEPS = {"trio": trio.sleep, "asyncio": asyncio.sleep}


def repeat(step, backend):
    """Call a function every second."""

    async def in_task():
        while True:
            step()
            await SLEEPS[backend](1)

    while backend == "threads":
        step()
        time.sleep(1)
    return in_task()


def with_apscheduler(backend, record, period):
    def start(module, name, job):
        scheduler = getattr(pytest.importorskip(f"apscheduler.schedulers.{module}"), name)(timezone="UTC")
        scheduler.add_job(job, "interval", seconds=period)
        scheduler.start()

    async def job():
        record()

    async def in_asyncio():
        start("asyncio", "AsyncIOScheduler", job)
        await asyncio.Event().wait()

    if backend == "asyncio":
        return in_asyncio()
    start("background", "BackgroundScheduler", record)
    return threading.Event().wait()


def with_schedule(backend, record, period):
    scheduler = pytest.importorskip("schedule").Scheduler()
    scheduler.every(period).seconds.do(record)
    return repeat(scheduler.run_pending, backend)


def with_futurist(backend, record, period):
    periodics = pytest.importorskip("futurist.periodics")
    periodics.PeriodicWorker([(periodics.periodic(period)(lambda: record()), (), {})]).start()  # noqa: PLW0108


def with_tenacity(backend, record, period):
    tenacity = pytest.importorskip("tenacity")
    retry = tenacity.retry(stop=tenacity.stop_after_delay(period), wait=tenacity.wait_fixed(1))

    @retry
    async def connect():
        raise ConnectionError

    async def in_task():
        while True:
            with suppress(tenacity.RetryError):
                await connect()
            record()

    while backend == "threads":
        with suppress(tenacity.RetryError):
            retry(lambda: 1 / 0)()
        record()
    return in_task()


def with_cachetools(backend, record, period):
    cachetools = pytest.importorskip("cachetools")
    return repeat(cachetools.cached(cachetools.TTLCache(1, ttl=period))(record), backend)


async def with_aiosqlite(backend, record, period):
    async with pytest.importorskip("aiosqlite").connect(":memory:") as database:
        await database.execute("CREATE TABLE ticks (number)")
        while True:
            await database.execute("INSERT INTO ticks VALUES (1)")
            [(rows,)] = await database.execute_fetchall("SELECT count(*) FROM ticks")
            if rows % period == 0:
                record()
            await asyncio.sleep(1)


ALL = ("threads", "asyncio", "trio")
PROGRAMS = {
    with_apscheduler: ALL[:2],
    with_schedule: ALL,
    with_futurist: ALL[:1],
    with_tenacity: ALL,
    with_cachetools: ALL,
    with_aiosqlite: ["asyncio"] if TASKS.exists() else [],
}


@pytest.mark.long
@pytest.mark.parametrize(
    ("program", "backend"), [(program, backend) for program in PROGRAMS for backend in PROGRAMS[program]]
)
def test_correct_program_passes_and_repeats_and_wrong_one_fails(program, backend):
    def play(period):
        events = []

        def record(host):
            events.append((host, time.time()))

        def has_the_right_period(up):
            times = [when for host, when in events if host == "alpha"]
            assert len(times) >= 3, "too few events"
            gaps = [later - earlier for earlier, later in pairwise(times)]
            assert gaps == pytest.approx([PERIOD] * len(gaps), abs=0.01), "wrong period"

        Schedule(HOSTS, (Wait(7), Crash("beta"), Start("beta")), seed=3).play(
            lambda host: program(backend, partial(record, host), period),
            backend=backend,
            after_calm=has_the_right_period,
            within=25,
        )
        return events

    assert play(PERIOD) == play(PERIOD)
    with pytest.raises(AssertionError, match="wrong period"):
        play(PERIOD // 2)


@pytest.mark.long
def test_cache_that_was_created_before_the_simulation_expires():
    cachetools = pytest.importorskip("cachetools")
    loads = []
    load = cachetools.cached(cachetools.TTLCache(1, ttl=PERIOD))(lambda: loads.append(time.monotonic()))
    Schedule(HOSTS[:1]).play(lambda host: repeat(load, "trio"), within=20)
    assert loads == [0, 10, 20]


@pytest.mark.skipif(not TASKS.exists(), reason="needs the thread states of Linux")
def test_background_scheduler_in_an_async_program_is_named():
    scheduler = pytest.importorskip("apscheduler.schedulers.background").BackgroundScheduler(timezone="UTC")

    async def program(host):
        scheduler.add_job(int, "interval", seconds=PERIOD)
        scheduler.start()

    with pytest.warns(RuntimeWarning, match="thread 'APScheduler' of an async program waits in real time"):
        Schedule(HOSTS[:1]).play(program, backend="asyncio", within=0)
    scheduler.shutdown()
