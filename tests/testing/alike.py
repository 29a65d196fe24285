"""One program for trio, asyncio and threads, and a table of what it must do, simulated or not.

The parts of a row are generators, so that they are written once. They yield the seconds for which to sleep,
and the events to report. `python -m tests.testing.alike ROW BACKEND` runs a row in a real process.
"""

import asyncio
import signal
import sys
import time
from collections.abc import Callable
from contextlib import nullcontext
from dataclasses import dataclass, field
from functools import partial

import trio

import gossipgroups as gg

BACKENDS = ("trio", "asyncio", "threads")
FOREVER = 1e6
READY = "ready"
"""The event after which the program gets its signal."""
SILENT_SEED = "10.0.0.9:7946"
"""No simulated host has this address. The rows that use it run only in simulations."""


def nothing(*_):
    yield from ()


def idle(*_):
    yield FOREVER


def ready_and_idle(*_):
    yield READY
    yield FOREVER


def cleanup(name):
    def part():
        yield 0.1
        yield name

    return part


@dataclass(frozen=True)
class Row:
    events: list[str]
    """What the program reports. An exception that ends it comes last."""
    signal: int | None = None
    variables: dict[str, str] = field(default_factory=dict)
    arguments: dict[str, str] = field(default_factory=dict)
    """Those of `open_coordinator`. The other back ends put them in a URL."""
    before: Callable = nothing
    block: Callable = idle
    after: Callable = nothing
    """Runs in a `finally` around the coordinator's block."""
    job: Callable | None = None
    job_cleanup: Callable = nothing
    schedule: str | None = None

    @property
    def needs_simulation(self):
        return SILENT_SEED in {**self.variables, **self.arguments}.values() or self.schedule is not None


def settings(coordinator):
    config = coordinator._handle.settings.config
    yield f"{coordinator._handle.settings.cluster}, {config.doubt_timeout}"


def raising(error):
    def part(*_):
        yield 0
        raise error

    return part


def own_handler():
    signal.signal(signal.SIGTERM, lambda number, frame: sys.exit(0))
    yield 0


def slow_tick(tick):
    yield "on time" if 0 <= time.time() - tick.timestamp() < 30 else "at the wrong time"
    yield READY
    yield 1
    yield "tick completed"


def ready_and_slow_cleanup():
    yield READY
    yield 30
    yield "flushed"


FLUSH = cleanup("flushed")
SHOP = {"GOSSIPGROUPS_CLUSTER": "shop", "GOSSIPGROUPS_DOUBT_TIMEOUT": "90"}
ROWS = {
    "stop lets an outer cleanup finish": Row(
        [READY, "flushed"], signal.SIGTERM, block=ready_and_idle, after=FLUSH
    ),
    "stop ends the job before the program": Row(
        [READY, "job released", "flushed"],
        signal.SIGTERM,
        job=ready_and_idle,
        job_cleanup=cleanup("job released"),
        after=FLUSH,
    ),
    "stop lets a tick finish": Row(
        ["on time", READY, "tick completed", "flushed"],
        signal.SIGTERM,
        job=slow_tick,
        schedule="1m",
        after=FLUSH,
    ),
    "stop interrupts a start": Row(
        ["flushed"],
        signal.SIGTERM,
        arguments={"seeds": SILENT_SEED, "join_timeout": "60"},
        after=FLUSH,
    ),
    "stop after the last block cuts a cleanup short": Row(
        [READY], signal.SIGTERM, block=nothing, after=ready_and_slow_cleanup
    ),
    "own handler may exit": Row([READY], signal.SIGTERM, before=own_handler, block=ready_and_idle),
    "kill ends every cleanup": Row(
        [READY], signal.SIGKILL, job=ready_and_idle, job_cleanup=cleanup("job released"), after=FLUSH
    ),
    "clean exit": Row(["flushed"], block=raising(SystemExit(0)), after=FLUSH),
    "exit with a status": Row(["flushed", "SystemExit"], block=raising(SystemExit(3)), after=FLUSH),
    "exception": Row(["flushed", "KeyError"], block=raising(KeyError("order")), after=FLUSH),
    "variables apply": Row(["shop, 90.0"], variables=SHOP, block=settings),
    "arguments win, setting by setting": Row(
        ["bank, 90.0"], variables=SHOP, arguments={"cluster": "bank"}, block=settings
    ),
    "seeds come from the variable": Row(
        ["SeedsUnreachable"],
        variables={"GOSSIPGROUPS_SEEDS": SILENT_SEED, "GOSSIPGROUPS_JOIN_TIMEOUT": "0.2"},
    ),
    "misspelt variable is refused": Row(
        ["InvalidValue"], variables={"GOSSIPGROUPS_SEED": "alpha"}, arguments={"join_timeout": "1"}
    ),
}


def url_of(arguments):
    options = dict(arguments)
    place = f"gossip://{options.pop('seeds', '')}/{options.pop('cluster', '')}"
    return f"{place}?{'&'.join(f'{name}={value}' for name, value in options.items())}" if arguments else None


class Program:
    """Its methods that are named after the back ends run a row."""

    def __init__(self, row, report):
        self.row, self.report = row, report

    def sleeps_of(self, part, *arguments):
        for item in part(*arguments):
            if isinstance(item, str):
                self.report(item)
            else:
                yield item

    async def run_part(self, sleep, part, *arguments):
        for seconds in self.sleeps_of(part, *arguments):
            await sleep(seconds)

    async def run_async(self, open_block, sleep, shield):
        row, run = self.row, partial(self.run_part, sleep)

        async def job(*tick):
            try:
                await run(row.job, *tick)
            finally:
                with shield():
                    await run(row.job_cleanup)

        await run(row.before)
        try:
            async with open_block() as coordinator:
                await coordinator.join_group("workers", create=True)
                if row.job is None:
                    await run(row.block, coordinator)
                elif row.schedule is None:
                    await gg.run_in_one(coordinator, "workers", job, key="job")
                else:
                    await gg.run_every(coordinator, "workers", row.schedule, job, key="job")
        finally:
            await run(row.after)

    async def trio(self, host):
        open_block = partial(gg.open_coordinator, host, **self.row.arguments)
        await self.run_async(open_block, trio.sleep, partial(trio.CancelScope, shield=True))

    async def asyncio(self, host):
        open_block = partial(gg.get_coordinator, url_of(self.row.arguments), host)
        await self.run_async(open_block, asyncio.sleep, nullcontext)

    def threads(self, host):
        row = self.row

        def run(part, *arguments):
            for seconds in self.sleeps_of(part, *arguments):
                time.sleep(seconds)

        def job(*arguments):
            *tick, stop = arguments
            for seconds in self.sleeps_of(row.job, *tick):
                if stop.wait(seconds):
                    break
            run(row.job_cleanup)

        run(row.before)
        try:
            with gg.get_coordinator(url_of(row.arguments), host) as coordinator:
                coordinator.join_group("workers", create=True).get()
                if row.job is None:
                    run(row.block, coordinator)
                elif row.schedule is None:
                    gg.start_in_one(coordinator, "workers", job, key="job").get()
                else:
                    gg.start_every(coordinator, "workers", row.schedule, job, key="job").get()
        finally:
            run(row.after)


def run_for_real(name, backend):
    report = partial(print, flush=True)
    main = partial(getattr(Program(ROWS[name], report), backend), "alpha")
    runners = {"trio": trio.run, "asyncio": lambda main: asyncio.run(main()), "threads": lambda main: main()}
    try:
        runners[backend](main)
    except SystemExit as error:
        if error.code not in (0, 128 + signal.SIGTERM):
            report("SystemExit")
    except Exception as error:
        report(type(error).__name__)


if __name__ == "__main__":
    run_for_real(*sys.argv[1:])
