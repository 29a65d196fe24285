"""Whole coordinators that share one job, while some of them crash and others are replaced."""

from __future__ import annotations

import time
from collections import Counter
from dataclasses import dataclass
from functools import partial
from random import Random

import trio
from trio.testing import MockClock

import gossipgroups
from gossipgroups.jobs.rules.record import MAX_HOLD
from gossipgroups.testing import Line, SimulatedNetwork
from sims.experiments.deployment.cluster import SEEDS

GROUP, SERVICE = "workers", "seeds"
MOVE, KILL, LOSS = CAUSES = ("move", "kill", "lost machine")
"""Why a shard's run ended. A move is a graceful stop or a rebalancing."""
START_SPREAD = 2.0
"""The first workers start within this many seconds."""
QUIET_TIME = 5.0
TIME_LIMIT = 600.0


@dataclass(frozen=True, slots=True)
class Case:
    """One run. The replacements and crashes happen at random times within `seconds`."""

    nodes: int
    shards: int
    seconds: float
    replacements: int
    kills: int
    lost_machines: int
    loss: float
    seed: int


class Workers:
    """Starts a cluster, waits until its job is balanced, disturbs it, and waits again."""

    def __init__(self, case: Case) -> None:
        self.case = case
        self.idle: dict[str, list[float]] = {cause: [] for cause in CAUSES}
        """Seconds from the end of a run to the start of the shard's next one, since the disturbance began."""
        self.overlaps = 0
        """Runs that started while their shard ran elsewhere, including those during the first start."""
        self.first_balance = self.second_balance = 0.0
        """Seconds until the last shard had moved, from the start and from the end of the disturbance."""
        self.cpu_seconds = 0.0
        """The CPU time of the whole simulation during the disturbance."""
        self._random = Random(case.seed)
        self._hosts = [f"worker-{number}" for number in range(case.nodes + case.replacements + SEEDS)]
        self._network = SimulatedNetwork(case.seed, hosts=self._hosts)
        self._seeds = self._hosts[:SEEDS]
        self._scopes: dict[str, trio.CancelScope] = {}
        """Cancelling a worker's scope stops it gracefully."""
        self._crashes: dict[str, str] = {}
        self._running: set[tuple[int, str]] = set()
        self._runs_of_shard: Counter[int] = Counter()
        self._ended: dict[int, tuple[float, str]] = {}
        self._changed_at = 0.0

    def run(self) -> None:
        """Run the case. Raises `trio.TooSlowError` if the job does not become balanced."""
        trio.run(self._main, clock=MockClock(autojump_threshold=0))

    async def _main(self) -> None:
        with self._network, trio.fail_after(TIME_LIMIT):
            async with trio.open_nursery() as self._nursery:
                await self._start_cluster()
                await self._disturb()
                self.second_balance = await self._wait_for_balance(trio.current_time())
                for host in list(self._scopes):  # cheaper than a graceful stop
                    self._network.crash(host)

    async def _start_cluster(self) -> None:
        began = trio.current_time()
        self._publish_seeds()
        async with trio.open_nursery() as starts:
            for host in self._hosts[: self.case.nodes]:
                starts.start_soon(self._start, host, self._random.uniform(0, START_SPREAD))
        self.first_balance = await self._wait_for_balance(began)
        # The exit of a younger worker would count as a crash loop, and put its successors on probation.
        await trio.sleep_until(began + START_SPREAD + MAX_HOLD + QUIET_TIME)

    async def _disturb(self) -> None:
        case, chance = self.case, partial(self._random.uniform, 0, self.case.seconds)
        causes = [MOVE] * case.replacements + [KILL] * case.kills + [LOSS] * case.lost_machines
        leavers = self._random.sample(self._hosts[SEEDS : case.nodes], len(causes))
        self.idle = {cause: [] for cause in CAUSES}
        self._network.line = Line(loss=case.loss)
        async with trio.open_nursery() as changes:
            for host, cause in zip(leavers, causes, strict=True):
                changes.start_soon(self._end, host, cause, chance())
            for host in self._hosts[case.nodes : -SEEDS]:
                changes.start_soon(self._start, host, chance())
            for place, host in enumerate(self._hosts[-SEEDS:]):
                changes.start_soon(self._replace_seed, place, host, place / SEEDS * case.seconds)
            cpu_before = time.process_time()
            await trio.sleep(case.seconds)
            self.cpu_seconds = time.process_time() - cpu_before

    async def _wait_for_balance(self, since: float) -> float:
        """Wait for a quiet, balanced job, and return the seconds from `since` to its last change."""
        while trio.current_time() < max(since, self._changed_at) + QUIET_TIME or not self._is_balanced():
            await trio.sleep(1)
        return max(0.0, self._changed_at - since)

    def _is_balanced(self) -> bool:
        shares = Counter(host for _, host in self._running)
        sizes = [shares[host] for host in self._scopes]
        shards = sorted(shard for shard, _ in self._running)
        return shards == list(range(self.case.shards)) and max(sizes) - min(sizes) <= 1

    def _publish_seeds(self) -> None:
        self._network.name(SERVICE, *map(self._network.address, self._seeds))

    async def _replace_seed(self, place: int, host: str, delay: float) -> None:
        await self._start(host, delay)
        old, self._seeds[place] = self._seeds[place], host
        self._publish_seeds()
        self._scopes.pop(old).cancel()

    async def _start(self, host: str, delay: float) -> None:
        """Start a worker, and return once its coordinator has opened."""

        async def run() -> None:
            with self._scopes[host]:
                await self._network.run(host, self._program, host, opened)

        await trio.sleep(delay)
        self._scopes[host], opened = trio.CancelScope(), trio.Event()
        self._nursery.start_soon(run)
        await opened.wait()

    async def _end(self, host: str, cause: str, delay: float) -> None:
        await trio.sleep(delay)
        scope = self._scopes.pop(host)
        if cause == MOVE:
            scope.cancel()
        else:
            self._crashes[host] = cause
            self._network.crash(host, silent=cause == LOSS)

    async def _program(self, host: str, opened: trio.Event) -> None:
        async with gossipgroups.open_coordinator(host, bind="0.0.0.0:7946", seeds=[SERVICE]) as node:
            opened.set()
            await node.join_group(GROUP, create=True)
            await gossipgroups.run_shards(node, GROUP, self.case.shards, partial(self._serve, host))

    async def _serve(self, host: str, shard: int) -> None:
        self._changed_at = trio.current_time()
        if self._runs_of_shard[shard]:
            self.overlaps += 1
        elif shard in self._ended:
            ended_at, cause = self._ended[shard]
            self.idle[cause].append(self._changed_at - ended_at)
        self._running.add((shard, host))
        self._runs_of_shard[shard] += 1
        try:
            await trio.sleep_forever()
        finally:
            self._changed_at = trio.current_time()
            self._running.remove((shard, host))
            self._runs_of_shard[shard] -= 1
            self._ended[shard] = self._changed_at, self._crashes.get(host, MOVE)
