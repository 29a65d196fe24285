"""Runs one program on each host, in trio, asyncio or threads, under the steps of `gossipgroups.testing`."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from itertools import count
from typing import Any, Literal

import trio

from gossipgroups import get_coordinator, open_coordinator
from gossipgroups.testing import Line, SimulatedNetwork, Stop, Uniform
from gossipgroups.testing.cluster import Cluster
from gossipgroups.testing.hosts import host_of
from gossipgroups.testing.schedule import run_in_virtual_time, runner_of

GROUP = "workers"

Backend = Literal["trio", "asyncio", "threads"]
BACKENDS: tuple[Backend, ...] = ("trio", "asyncio", "threads")
Offer = Callable[[str, Any], Any]
"""Calls for a job, given a host and its coordinator. It returns what `run_…` or `start_…` does."""


class Programs:
    """The processes of one case. Each joins `GROUP`, and waits for the job that `offer` calls for.

    With `keeps_ids`, a member id is the host's name. Otherwise each start has a new one, as by default.
    """

    def __init__(
        self,
        hosts: Sequence[str],
        offer: Offer,
        *,
        backend: Backend,
        seeds: Sequence[str],
        seed: int,
        round_trip: float,
        keeps_ids: bool = False,
    ) -> None:
        self.line = Line(latency=Uniform(0.45 * round_trip, 0.55 * round_trip)) if round_trip else Line()
        self.network = SimulatedNetwork(seed, hosts=hosts, line=self.line)
        program = self._block if backend == "threads" else self._await
        self.cluster = Cluster(self.network, hosts, self._run, program, keep_going=True)
        self.coordinators: dict[str, Any] = {}
        """Those of the processes that have joined the group, and have not exited."""
        self._offer, self._backend, self._seeds = offer, backend, list(seeds)
        self._keeps_ids, self._numbers = keeps_ids, count()
        self._exited: dict[str, trio.Event] = {}

    def play(self, script: Callable[[], Awaitable[object]]) -> None:
        """Run a script, which starts the programs, in virtual time. Then kill them."""

        async def main() -> None:
            await script()
            for host in self._exited:
                self.cluster.crash(host)

        with self.network:
            run_in_virtual_time(self.network.seed, lambda: self.cluster.run(main))

    def now(self) -> float:
        """Return the virtual time, in any task or thread."""
        return self.cluster.recorder.clock()

    @property
    def errors(self) -> list[str]:
        """The exceptions of the programs, and the stops that have had to kill one."""
        return [f"{error!r} on {host} at {time:.1f} s" for time, host, error in self.cluster.errors]

    async def stop(self, host: str) -> None:
        """Send SIGTERM to the programs of a host, and wait until they have exited."""
        self.cluster.apply(Stop(host))
        for exited in [event for name, event in self._exited.items() if host_of(name) == host]:
            await exited.wait()

    async def sleep(self, seconds: float) -> None:
        """Sleep in an async program."""
        await (trio if self._backend == "trio" else asyncio).sleep(seconds)

    @asynccontextmanager
    async def cleaning_up(self, seconds: float) -> AsyncIterator[None]:
        """Delay the cancellation of a block by `seconds`."""
        try:
            yield
        except trio.Cancelled:
            with trio.CancelScope(shield=True):
                await trio.sleep(seconds)
            raise
        except asyncio.CancelledError:
            await asyncio.sleep(seconds)
            raise

    async def _run(self, host: str, *call: object) -> None:
        self._exited[host] = exited = trio.Event()
        try:
            await runner_of(self.network, self._backend)(host, *call)
        finally:
            self.coordinators.pop(host, None)
            exited.set()

    def _member_id(self, host: str) -> str:
        return host if self._keeps_ids else f"{host}-{next(self._numbers)}"

    async def _await(self, host: str) -> None:
        opener: Any = open_coordinator if self._backend == "trio" else get_coordinator
        async with opener(member_id=self._member_id(host), seeds=self._seeds) as coordinator:
            await coordinator.join_group(GROUP, create=True)
            self.coordinators[host] = coordinator
            await self._offer(host, coordinator)

    def _block(self, host: str) -> None:
        with get_coordinator(member_id=self._member_id(host), seeds=self._seeds) as coordinator:
            coordinator.join_group(GROUP, create=True).get()
            self.coordinators[host] = coordinator
            self._offer(host, coordinator).get()
