"""Plays a case of a periodic job."""

from contextlib import suppress
from dataclasses import dataclass, replace
from math import inf
from typing import NamedTuple, Self

import trio

from gossipgroups import CoordinatorClosed, runners
from gossipgroups.testing import Busy, Cordon, Crash, Heal, Partition, Pause, Resume, Start, Step, Uncordon
from gossipgroups.testing.clocks import WALL_TIME_AT_ZERO
from sims.harness.programs import GROUP, Programs
from sims.jobs.periodic.cases import PeriodicCase, Upset
from sims.jobs.periodic.work import CHILD_POLL, KEY, Work

FORMATION, RECOVERY = 10.0, 45.0
"""Seconds before the first upset, and after the last."""
SAMPLING = 0.25


@dataclass
class Span:
    """An upset as it happened."""

    upset: Upset
    host: str
    began: float
    ended: float = inf


class Sample(NamedTuple):
    time: float
    slowest_clock: float
    owner: str


class Trial:
    """The history of one case."""

    def __init__(self, case: PeriodicCase) -> None:
        self.case = case
        self._work = work = Work(case)
        hosts = list(case.hosts)
        self.programs = work.programs = Programs(
            hosts,
            work.offer,
            backend=case.backend,
            seeds=hosts,
            seed=case.seed,
            round_trip=case.round_trip,
            keeps_ids=True,
        )
        self.runs = work.runs
        self.spans: list[Span] = []
        self.samples: list[Sample] = []
        self.ended = inf
        self._offsets = dict.fromkeys(hosts, 0.0)

    def play(self) -> Self:
        self.programs.play(self._script)
        return self

    async def _script(self) -> None:
        case = self.case
        for host, skew in zip(case.hosts, case.skews, strict=False):
            self._move_clock(host, skew)
        for host in case.hosts:
            self.programs.cluster.start(host)
        await trio.sleep(FORMATION)
        async with trio.open_nursery() as sampler:
            sampler.start_soon(self._sample)
            async with trio.open_nursery() as background:
                for upset in case.upsets:
                    await self._inject(upset, background)
            await trio.sleep(RECOVERY + case.period)
            sampler.cancel_scope.cancel()
        self.ended = trio.current_time()

    def _move_clock(self, host: str, seconds: float) -> None:
        self._offsets[host] += seconds
        self.programs.network.set_clock_offset(host, self._offsets[host])

    def _wall_time(self, host: str) -> float:
        return WALL_TIME_AT_ZERO + trio.current_time() + self._offsets[host]

    def _owner(self) -> str:
        """Return the host that owns the job, or else the one that ran the work last, or else any."""
        for host, coordinator in self.programs.coordinators.items():
            with suppress(CoordinatorClosed):
                if runners(coordinator, GROUP, key=KEY).get(0) == host:
                    return host
        return self.runs[-1].host if self.runs else self.case.hosts[0]

    async def _sample(self) -> None:
        while True:
            slowest_clock = min(map(self._wall_time, self.case.hosts))
            self.samples.append(Sample(trio.current_time(), slowest_clock, self._owner()))
            await trio.sleep(SAMPLING)

    async def _inject(self, upset: Upset, background: trio.Nursery) -> None:
        await trio.sleep(1)  # a process that the last upset has restarted opens its coordinator
        await trio.sleep((upset.after_tick - self._wall_time(self._owner())) % self.case.period)
        host = upset.host or self._owner()
        if upset.kind != "clock":  # a process has one fault at a time
            while any(
                span.upset.kind == "busy" and span.host == host and span.ended == inf for span in self.spans
            ):
                await trio.sleep(SAMPLING)
        self.spans.append(span := Span(upset, host, trio.current_time()))
        if upset.kind in ("clock", "busy"):
            background.start_soon(self._disturb, span)
        else:
            await self._disturb(span)

    async def _disturb(self, span: Span) -> None:
        programs, host, upset = self.programs, span.host, span.upset
        match upset.kind:
            case "stop" | "stop all":
                if upset.kind == "stop all":
                    self._work.kill_children(host)
                    await trio.sleep(CHILD_POLL / 2)  # so the run may raise before or after the signal
                await programs.stop(host)
                await trio.sleep(upset.length)
                programs.cluster.apply(Start(host))
            case "crash" | "lose":
                await self._hold(Crash(host, silent=upset.kind == "lose"), upset.length, Start(host))
            case "cordon":
                await self._hold(Cordon(host), upset.length, Uncordon(host))
            case "cut":
                await self._hold(Partition({host}), upset.length, Heal())
            case "pause":
                await self._hold(Pause(host), upset.length, Resume(host))
            case "busy":
                await self._hold(Busy(host), upset.length, Resume(host))
            case "raise":
                self._work.is_failing = True
                await trio.sleep(upset.length)
                self._work.is_failing = False
            case "loss":
                programs.network.line = replace(programs.line, loss=0.2)
                await trio.sleep(upset.length)
                programs.network.line = programs.line
            case "clock":
                self._move_clock(host, upset.offset)
                await trio.sleep(upset.length)
                self._move_clock(host, -upset.offset)
        span.ended = trio.current_time()

    async def _hold(self, fault: Step, seconds: float, recovery: Step) -> None:
        self.programs.cluster.apply(fault)
        await trio.sleep(seconds)
        self.programs.cluster.apply(recovery)
