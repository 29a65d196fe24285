"""Pods that run slow shards through the public API, and a model of Kubernetes' default rolling update."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from functools import partial
from math import ceil, inf
from random import Random

import trio
from trio.testing import MockClock

import gossipgroups
from gossipgroups.jobs.rules.record import MAX_HOLD
from gossipgroups.testing import Constant, Line, SimulatedNetwork

GROUP, SERVICE = "workers", "service"
LATENCY = Constant(0.0005)
LOAD_TIME, CLEANUP_TIME = 10.0, 0.1
START_TIME = (3.0, 5.0)
"""The range of seconds from a pod's creation to the start of its program."""
PROBE_PERIOD, CONTROLLER_PERIOD = 2.0, 0.25
SURGE = UNAVAILABLE = 0.25
DRAIN_WAIT = 20.0
QUIET_TIME = 5.0
TIME_LIMIT = 900.0


@dataclass(frozen=True, slots=True)
class Case:
    """One rollout."""

    nodes: int
    shards: int
    max_moves: int | None
    """With `None`, the program has no `Share`: it is ready once it has joined, and SIGTERM cancels it."""
    grace: int
    """Seconds from SIGTERM to SIGKILL."""
    deadline: int | None
    seed: int


@dataclass(slots=True)
class Run:
    """One start of a shard, with its times in seconds since the rollout began."""

    shard: int
    is_on_old_pod: bool
    started: float
    loaded: float = inf
    cancelled: float = inf
    ended: float = inf
    is_cleaned_up: bool = False


@dataclass(slots=True)
class _Pod:
    name: str
    is_old: bool
    share: gossipgroups.Share | None
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    is_running: bool = False
    is_ready: bool = False


def simulate(case: Case) -> tuple[list[Run], float]:
    """Return all runs, and when the last old pod exited. Raises `trio.TooSlowError` if the rollout hangs."""

    async def main() -> tuple[list[Run], float]:
        hosts = [f"pod-{number}" for number in range(2 * case.nodes)]
        with SimulatedNetwork(case.seed, hosts=hosts, line=Line(latency=LATENCY)) as network:
            async with trio.open_nursery() as nursery:
                with trio.fail_after(TIME_LIMIT):
                    result = await _Fleet(case, network, nursery).roll_out()
                for host in hosts[case.nodes :]:  # cheaper than a graceful stop
                    network.crash(host)
                nursery.cancel_scope.cancel()
        return result

    return trio.run(main, clock=MockClock(autojump_threshold=0))


class _Fleet:
    def __init__(self, case: Case, network: SimulatedNetwork, nursery: trio.Nursery) -> None:
        self._case, self._network, self._nursery = case, network, nursery
        self._random = Random(case.seed)
        self._pods: list[_Pod] = []
        self._runs: list[Run] = []
        self._last_exit = 0.0
        # The exit of a younger pod would count as a crash loop, and put its successors on probation.
        self._begin = trio.current_time() + START_TIME[1] + MAX_HOLD + QUIET_TIME

    def _now(self) -> float:
        return trio.current_time() - self._begin

    async def roll_out(self) -> tuple[list[Run], float]:
        size = self._case.nodes
        old = [self._create(is_old=True) for _ in range(size)]
        new: list[_Pod] = []
        self._random.shuffle(old)
        await trio.sleep_until(self._begin)
        if not self._is_settled():
            raise RuntimeError(f"cannot begin the rollout of {self._case}: the old pods have not settled")
        while old or len(new) < size:  # terminating pods count towards neither limit
            if len(new) < size and len(old + new) < size + ceil(SURGE * size):
                new.append(self._create(is_old=False))
            elif sum(pod.is_ready for pod in old + new) > size - int(UNAVAILABLE * size):
                self._nursery.start_soon(self._terminate, old.pop())
            else:
                await trio.sleep(CONTROLLER_PERIOD)
        while any(pod.is_running == pod.is_old for pod in self._pods) or not self._is_settled():
            await trio.sleep(1)
        return [replace(run) for run in self._runs], self._last_exit

    def _is_settled(self) -> bool:
        since = self._now() - QUIET_TIME
        served = {run.shard for run in self._runs if run.loaded < since and run.cancelled == inf}
        return len(served) == self._case.shards and all(pod.is_ready for pod in self._pods if pod.is_running)

    def _create(self, *, is_old: bool) -> _Pod:
        max_moves = self._case.max_moves
        share = gossipgroups.Share(needs_state=True, max_moves=max_moves) if max_moves else None
        pod = _Pod(f"pod-{len(self._pods)}", is_old, share)
        self._pods.append(pod)
        self._nursery.start_soon(self._run_pod, pod, self._random.uniform(*START_TIME))
        return pod

    async def _run_pod(self, pod: _Pod, start_time: float) -> None:
        await trio.sleep(start_time)
        pod.is_running = True
        self._update_service()
        with pod.scope:
            await self._network.run(pod.name, self._program, pod)
        pod.is_running, self._last_exit = False, self._now()
        self._update_service()

    def _update_service(self) -> None:
        if addresses := [self._network.address(pod.name) for pod in self._pods if pod.is_running]:
            self._network.name(SERVICE, *addresses)

    async def _probe(self, pod: _Pod) -> None:
        await trio.sleep(self._random.uniform(0, PROBE_PERIOD))
        while pod.share and not pod.share.is_ready:
            await trio.sleep(PROBE_PERIOD)
        pod.is_ready = True

    async def _terminate(self, pod: _Pod) -> None:
        if pod.share:
            pod.share.drain(wait=DRAIN_WAIT, deadline=self._case.deadline)
        else:
            pod.scope.cancel()
        await trio.sleep(self._case.grace)
        if pod.is_running:
            self._network.crash(pod.name)

    async def _program(self, pod: _Pod) -> None:
        async with gossipgroups.open_coordinator(pod.name, bind="0.0.0.0:7946", seeds=[SERVICE]) as node:
            await node.join_group(GROUP, create=True)
            self._nursery.start_soon(self._probe, pod)
            serve = partial(self._serve, pod)
            await gossipgroups.run_shards(node, GROUP, self._case.shards, serve, share=pod.share)

    async def _serve(self, pod: _Pod, shard: int) -> None:
        run = Run(shard, pod.is_old, self._now())
        self._runs.append(run)
        try:
            await trio.sleep(LOAD_TIME)
            gossipgroups.share_state(pod.name)
            run.loaded = self._now()
            await trio.sleep_forever()
        finally:
            run.cancelled = self._now()
            try:
                with trio.CancelScope(shield=True):  # SIGKILL interrupts even this
                    await trio.sleep(CLEANUP_TIME)
                    run.is_cleaned_up = True
            finally:
                run.ended = self._now()
