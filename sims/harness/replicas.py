"""Replicas of an asyncio program with periodic work, and a record of each run of that work."""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from datetime import datetime
from functools import partial
from typing import Any

import trio

from gossipgroups import Coordinator, runners
from sims.harness.coordinators import Coordinators

GROUP, KEY = "workers", "report"

Work = Callable[..., Awaitable[None]]
Offer = Callable[[Coordinator, Work], Awaitable[object]]
"""Has the work done periodically."""


@dataclass
class Run:
    """One call of the work."""

    host: str
    began: float
    is_complete: bool = False
    """Whether it has returned, instead of being interrupted."""


@dataclass
class Replicas:
    """Runs `offer` in one member of `GROUP` on each host that a script starts."""

    processes: Coordinators
    offer: Offer
    run_time: float
    options: dict[str, Any] = field(default_factory=dict)
    """Those of the coordinators."""
    runs: list[Run] = field(default_factory=list)

    def __post_init__(self) -> None:
        self._now = trio.lowlevel.current_clock().current_time  # asyncio's tasks cannot ask trio

    def start(self, host: str) -> None:
        async def program(coordinator: Coordinator) -> None:
            await coordinator.join_group(GROUP, create=True)
            await self.offer(coordinator, partial(self._work, host))

        self.processes.launch(host, program, in_asyncio=True, **self.options)

    async def stop(self, host: str) -> None:
        await self.processes.stop(host).exited.wait()

    async def kill(self, host: str, *, silent: bool = False) -> None:
        process = self.processes.up[host]
        self.processes.kill(host, silent=silent)
        await process.exited.wait()

    async def roll(self) -> None:
        """Restart each process in turn."""
        for host in sorted(self.processes.up):
            await self.stop(host)
            await trio.sleep(2)
            self.start(host)
            await trio.sleep(5)

    def owner(self) -> str:
        """Return the host that owns the job, or else the one that ran the work last, or else any."""
        up = self.processes.up
        for host, process in up.items():
            if process.opened.is_set() and runners(process.coordinator, GROUP, key=KEY).get(0) == host:
                return host
        return next((run.host for run in reversed(self.runs) if run.host in up), min(up))

    async def _work(self, host: str, tick: datetime | None = None) -> None:
        self.runs.append(run := Run(host, self._now()))
        await asyncio.sleep(self.run_time)
        run.is_complete = True
