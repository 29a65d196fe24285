"""Plays a case of a periodic job."""

from collections.abc import Awaitable
from dataclasses import dataclass, field
from math import inf
from typing import NamedTuple

import trio

from gossipgroups import Coordinator, run_every
from gossipgroups.testing import Line
from sims.harness.coordinators import Coordinators, simulate
from sims.jobs.periodic.cases import PeriodicCase, Upset
from sims.jobs.periodic.replicas import GROUP, KEY, Replicas, Run, Work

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


@dataclass
class Trial:
    """The history of one case."""

    case: PeriodicCase
    runs: list[Run] = field(default_factory=list)
    spans: list[Span] = field(default_factory=list)
    samples: list[Sample] = field(default_factory=list)
    ended: float = inf

    def play(self) -> Trial:
        simulate(self._script, self.case.seed, list(self.case.hosts))
        return self

    async def _script(self, processes: Coordinators) -> None:
        async def offer(coordinator: Coordinator, work: Work) -> None:
            await run_every(coordinator, GROUP, case.period, work, key=KEY)

        case = self.case
        options = {"seeds": list(case.hosts)}
        self._replicas = replicas = Replicas(
            processes, offer, case.run_time, case.in_asyncio, options, self.runs
        )
        self._skews = dict.fromkeys(case.hosts, 0.0) | dict(zip(case.hosts, case.skews, strict=False))
        for host, skew in self._skews.items():
            replicas.set_clock(host, skew)
            replicas.start(host)
        await trio.sleep(FORMATION)
        async with trio.open_nursery() as sampler:
            sampler.start_soon(self._sample)
            async with trio.open_nursery() as clocks:
                for upset in case.upsets:
                    await self._inject(upset, clocks)
            await trio.sleep(RECOVERY + case.period)
            sampler.cancel_scope.cancel()
        self.ended = trio.current_time()

    async def _sample(self) -> None:
        while True:
            self.samples.append(Sample(trio.current_time(), min(map(self._replicas.wall_time, self._skews))))
            await trio.sleep(SAMPLING)

    async def _inject(self, upset: Upset, clocks: trio.Nursery) -> None:
        replicas = self._replicas
        await trio.sleep(1)  # a process that the last upset has restarted opens its coordinator
        await trio.sleep((upset.after_tick - replicas.wall_time(replicas.owner())) % self.case.period)
        self.spans.append(span := Span(upset, upset.host or replicas.owner(), trio.current_time()))
        if upset.kind == "clock":
            clocks.start_soon(self._step_clock, span)
        else:
            await self._disturb(span.host, upset)
            span.ended = trio.current_time()

    async def _step_clock(self, span: Span) -> None:
        replicas, host = self._replicas, span.host
        replicas.set_clock(host, replicas.offsets[host] + span.upset.offset)
        await trio.sleep(span.upset.length)
        replicas.set_clock(host, replicas.offsets[host] - span.upset.offset)
        span.ended = trio.current_time()

    async def _call(self, operation: Awaitable[bool]) -> None:
        """This script runs in trio. An operation of an asyncio coordinator goes on without being awaited."""
        if not self.case.in_asyncio:
            await operation

    async def _disturb(self, host: str, upset: Upset) -> None:
        replicas, network = self._replicas, self._replicas.processes.network
        process = replicas.processes.up[host]
        await process.opened.wait()
        match upset.kind:
            case "stop" | "crash" | "lose":
                is_silent = upset.kind == "lose"
                await (replicas.stop(host) if upset.kind == "stop" else replicas.kill(host, silent=is_silent))
                await trio.sleep(upset.length)
                replicas.start(host)
            case "cordon":
                await self._call(process.coordinator.cordon())
                await trio.sleep(upset.length)
                await self._call(process.coordinator.uncordon())
            case "raise":
                replicas.is_failing = True
                await trio.sleep(upset.length)
                replicas.is_failing = False
            case "cut":
                network.partition({host})
                await trio.sleep(upset.length)
                network.heal()
            case "pause":
                network.pause(host)
                await trio.sleep(upset.length)
                network.resume(host)
            case "loss":
                network.line = Line(loss=0.2)
                await trio.sleep(upset.length)
                network.line = Line()
