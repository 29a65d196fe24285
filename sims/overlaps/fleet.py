"""Workers with default settings on simulated hosts, and a record of their runs."""

from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from math import inf
from typing import NamedTuple

import trio
from trio.testing import MockClock

from gossipgroups import Config, Coordinator, SeedsUnreachable, open_coordinator, run_in_one, run_shards
from gossipgroups.testing import Line, SimulatedNetwork

GROUP = "workers"
SHARDS = 12
SINGLE = -1
"""The unit of work that stands for the single job. The others are the shards."""
UNITS = (SINGLE, *range(SHARDS))
SEED_PORT = 7946
SPARE_HOSTS = 60


@dataclass(slots=True)
class Run:
    """One run of a unit. Times are in virtual seconds."""

    unit: int
    host: str
    began: float
    ended: float = inf


class Figures(NamedTuple):
    """What happened to the unit that fared worst."""

    twice: float
    """Seconds for which it ran twice."""
    idle: float
    """Seconds for which it did not run."""
    starts: int
    """The starts of all units."""
    is_stuck: bool
    """Whether a unit was idle at the end."""


@dataclass(slots=True)
class _Process:
    host: str
    stop: trio.Event = field(default_factory=trio.Event)
    has_ended: trio.Event = field(default_factory=trio.Event)


class Fleet:
    """Each worker offers one single job and `SHARDS` shards.

    A process is named after its host, unless a host has several. It is a worker if its name begins with "w"
    or "new", and it has the seeds' port if its name is one of `seeds`.
    """

    def __init__(
        self, network: SimulatedNetwork, nursery: trio.Nursery, seeds: Sequence[str], config: Config
    ) -> None:
        self.network = network
        self.seeds = seeds
        self.config = config
        """The settings of the processes that start from now on."""
        self.runs: list[Run] = []
        self.coordinators: dict[str, Coordinator] = {}
        self._nursery = nursery
        self._processes: dict[str, _Process] = {}
        self._pauses: list[tuple[str, float, float]] = []
        self._since = 0.0

    def start(self, name: str, host: str | None = None) -> None:
        """Start a process."""
        process = self._processes[name] = _Process(host or name)

        async def run() -> None:
            await self.network.run(process.host, self._supervise, name, process, self.config)
            process.has_ended.set()

        self._nursery.start_soon(run)

    async def _supervise(self, name: str, process: _Process, config: Config) -> None:
        while not process.stop.is_set():
            try:
                await self._serve(name, process, config)
            except* SeedsUnreachable:
                await trio.sleep(1)

    async def _serve(self, name: str, process: _Process, config: Config) -> None:
        bind = f"0.0.0.0:{SEED_PORT if name in self.seeds else 0}"
        async with open_coordinator(name, bind=bind, seeds=self.seeds, config=config) as coordinator:
            self.coordinators[name] = coordinator
            async with trio.open_nursery() as calls:
                if name.startswith(("w", "new")):
                    await coordinator.join_group(GROUP, create=True)
                    work = partial(self.work, process.host)
                    calls.start_soon(
                        partial(run_in_one, coordinator, GROUP, partial(work, SINGLE), key="one")
                    )
                    calls.start_soon(run_shards, coordinator, GROUP, SHARDS, work)
                await process.stop.wait()
                calls.cancel_scope.cancel()

    async def work(self, host: str, unit: int) -> None:
        """Record a run until it is cancelled."""
        run = Run(unit, host, trio.current_time())
        self.runs.append(run)
        try:
            await trio.sleep_forever()
        finally:
            run.ended = trio.current_time()

    async def stop(self, *names: str) -> None:
        """Stop processes gracefully, and wait for their exit."""
        for name in names:
            self._processes[name].stop.set()
        for name in names:
            await self._processes[name].has_ended.wait()

    def kill(self, *hosts: str) -> None:
        """Kill the processes of these hosts, whose kernels go on answering."""
        for host in hosts:
            self.network.crash(host)

    def power_off(self, *hosts: str) -> None:
        """Make these hosts fall silent for good, or until a process starts there."""
        for host in hosts:
            self.network.crash(host, silent=True)

    async def cut_off(self, hosts: Sequence[str], seconds: float) -> None:
        """Split these hosts from all others for a while."""
        self.network.partition(set(hosts))
        await trio.sleep(seconds)
        self.network.heal()

    async def pause(self, host: str, seconds: float, *, is_busy: bool = False) -> None:
        """Pause a machine, or only its processes. Its runs count as idle meanwhile."""
        self._pauses.append((host, trio.current_time(), trio.current_time() + seconds))
        self.network.pause(host, busy=is_busy)
        await trio.sleep(seconds)
        self.network.resume(host)

    def running(self) -> dict[int, str]:
        """Return a host of each unit that runs now."""
        return {run.unit: run.host for run in self.runs if run.ended == inf}

    def workers(self) -> list[str]:
        """Return the hosts of all workers so far, with that of the single job first."""
        hosts = {process.host: None for name, process in self._processes.items() if name.startswith("w")}
        owner = self.running().get(SINGLE)
        return sorted(hosts, key=lambda host: host != owner)

    def begin(self) -> None:
        """Make `figures` count from now on."""
        self._since = trio.current_time()

    def figures(self) -> Figures:
        """Return what has happened since `begin`."""
        timelines = [self._timeline(unit) for unit in UNITS]
        return Figures(
            twice=max(sum(seconds for count, seconds in one.items() if count > 1) for one in timelines),
            idle=max(one.get(0, 0.0) for one in timelines),
            starts=sum(run.began >= self._since for run in self.runs),
            is_stuck=len(self.running()) < len(UNITS),
        )

    def _timeline(self, unit: int) -> dict[int, float]:
        """Return the seconds for which a unit has had each number of runs."""
        now = trio.current_time()
        steps = Counter[float]({now: 0})
        for run in (run for run in self.runs if run.unit == unit):
            pauses = ((begin, end, -1) for host, begin, end in self._pauses if host == run.host)
            for begin, end, change in ((run.began, run.ended, 1), *pauses):
                first, last = max(begin, run.began, self._since), min(end, run.ended, now)
                if first < last:
                    steps[first] += change
                    steps[last] -= change
        seconds: dict[int, float] = {}
        count, previous = 0, self._since
        for time, change in sorted(steps.items()):
            seconds[count] = seconds.get(count, 0.0) + time - previous
            count, previous = count + change, time
        return seconds


def named(prefix: str, count: int) -> list[str]:
    """Return the names of this many hosts."""
    return [f"{prefix}{number}" for number in range(count)]


def play[T](
    scene: Callable[[Fleet], Awaitable[T]],
    hosts: Sequence[str],
    seeds: Sequence[str] | None = None,
    *,
    seed: int = 0,
    config: Config | None = None,
    line: Line | None = None,
) -> T:
    """Run a scene on a settled cluster, in virtual time. By default, the first three hosts are the seeds."""
    seeds = hosts[:3] if seeds is None else seeds
    everyone = list(dict.fromkeys([*hosts, *seeds, *named("new", SPARE_HOSTS)]))

    async def main() -> T:
        with SimulatedNetwork(seed=seed, hosts=everyone, line=line or Line()) as network:
            async with trio.open_nursery() as nursery:
                fleet = Fleet(network, nursery, seeds, config or Config())
                for host in hosts:
                    fleet.start(host)
                    await trio.sleep(0.05)
                # The fraction moves the scene against the probes.
                await trio.sleep((8 + seed * 0.37 % 1) * fleet.config.probe_period if hosts else 0)
                fleet.begin()
                result = await scene(fleet)
                network.heal()
                nursery.cancel_scope.cancel()
        return result

    return trio.run(main, clock=MockClock(autojump_threshold=0))
