"""Plays a schedule of network faults through the public API, under default settings."""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import dataclass, replace
from functools import partial
from itertools import permutations
from math import inf
from typing import Any

import trio
from trio import current_time as now

import gossipgroups as gg
from gossipgroups.process.logs import error_hook
from sims.harness.coordinators import open_coordinators
from sims.jobs.fleet.cases import SEEDS, Wait
from sims.jobs.network import bounds
from sims.jobs.network.cases import Cut, End, Loss, NetworkCase, Split, Start, Step
from sims.jobs.network.links import Cuts, Links
from sims.jobs.plain.bounds import formation, handover
from sims.jobs.plain.cases import GROUP, Case, Work
from sims.jobs.plain.cluster import Cluster, Member

SEED_PORT = 7946
JOIN_TIMEOUT = 86_400.0
"""Stands for a supervisor that starts a process again until a seed answers."""
START_TIME = 0.01
"""Seconds in which a process has bound its port, so that the next step can crash it."""


@dataclass(eq=False, kw_only=True)
class Peer(Member):
    """One process, which is a worker or a seed without jobs."""

    port: int
    joined: float = inf
    """When its coordinator had started."""
    stopping: float = inf
    ended: float = inf
    has_vanished: bool = False

    def __repr__(self) -> str:
        return self.name

    @property
    def is_worker(self) -> bool:
        return self.host not in SEEDS


class NetworkCluster(Cluster):
    """The processes of a case, and their history."""

    case: NetworkCase

    def __init__(self, case: NetworkCase) -> None:
        super().__init__(case)
        self.peers: list[Peer] = []
        self.links = Links(case.machines)
        self.taken_over: dict[Work, float] = {}
        """For each job, the seconds until a majority among `last_sides` ran it. Empty without a majority."""
        self.recovered: dict[Work, float] = {}
        """For each job, the seconds until it ran once, after everything had healed."""
        self._slots: dict[str, Peer] = {}

    async def _play(self) -> None:
        case = self.case
        error_hook.set(self.errors.append)
        async with open_coordinators(case.seed, list(case.machines), case.line) as self._processes:
            self._network, self._nursery = self._processes.network, self._processes.nursery
            for slot in case.hosts:
                await self._take(Start(slot))
            self.formed = await self._settle(lambda *both: formation(*both) + case.cleanup, watch=0)
            self.began = now()
            for step in case.steps:
                await self._take(step)
            self.calm = now()
            await self._take(Loss(0))
            await self._take(Split(case.last_sides))
            if side := self._majority():
                self.taken_over = await self._await_runs(side)
            await self._take(Split())
            for slot in case.hosts:
                if slot not in self._slots:
                    await self._take(Start(slot))
            self.recovered = await self._await_runs(case.machines)
            self.ended = now()
            await self._take(End("".join(self._slots), "crash"))

    # Observation.

    def _is_balanced(self, case: Case, work: Work) -> bool:
        """Each shard runs once, and the workers have met. The plain search checks the shares."""
        has_met = all(
            peer.joined < inf and len(peer.coordinator.nodes()) == len(self.peers) for peer in self.peers
        )
        return has_met and self._runs_once(work, self.case.machines)

    def _runs_once(self, work: Work, hosts: Collection[str]) -> bool:
        runs = [run for run in self._running(work) if run.host in hosts]
        is_covered = sorted(run.shard for run in runs) == list(range(work.count))
        return is_covered and all(run.cancelled == inf for run in runs)

    def _majority(self) -> set[str]:
        """Return the side, if any, that has a worker, a seed, and more than half of all hosts."""
        up = {peer.host for peer in self._slots.values()}
        for host in sorted(up - set(SEEDS)):
            side = up & self.links.side_of(host, now(), now())
            # Without a seed, processes that have never met cannot find each other.
            has_seed = any(seed in side and seed in self._slots for seed in self.case.seeds)
            is_original = all(peer.born < self.began for peer in self._slots.values() if peer.host in side)
            if 2 * len(side) > len(self.case.machines) and (has_seed or is_original):
                return side
        return set()

    async def _await_runs(self, hosts: Collection[str]) -> dict[Work, float]:
        """Return how long each job takes to run once on these hosts, for as long as a handover takes."""
        case, began = self.case, now()
        seconds = dict.fromkeys(case.jobs, inf)

        async def watch(work: Work) -> None:
            with trio.move_on_after(bounds.recovery(case, work) + handover(case) + 1):
                while seconds[work] == inf:
                    await self._wait_until(lambda: self._runs_once(work, hosts))
                    since = now()
                    with trio.move_on_after(handover(case)) as quiet:
                        await self._wait_until(lambda: not self._runs_once(work, hosts))
                    if quiet.cancelled_caught:
                        seconds[work] = since - began

        async with trio.open_nursery() as nursery:
            for work in case.jobs:
                nursery.start_soon(watch, work)
        return seconds

    async def _wait_until(self, condition: Callable[[], bool]) -> None:
        while not condition():
            await self._changed.wait()

    # The application.

    def _launch(self, slot: str) -> None:
        case, number = self.case, next(self._numbers)
        port = SEED_PORT if slot in case.seeds else SEED_PORT + 1 + number
        self._slots[slot] = peer = Peer(slot.lower(), f"{slot}{number}", port=port)
        self.peers.append(peer)
        options: dict[str, Any] = {
            "bind": f"0.0.0.0:{port}",
            "seeds": list(case.seeds),
            "config": case.config_of(peer.host),
            "join_timeout": JOIN_TIMEOUT,
        }
        self._nursery.start_soon(partial(self._processes.run, peer, partial(self._serve, peer), **options))

    async def _serve(self, peer: Peer, coordinator: gg.Coordinator) -> None:
        peer.joined = now()
        async with coordinator.events() as events, trio.open_nursery() as nursery:
            nursery.start_soon(self._work, peer)
            async for _ in events:
                self._notify()

    async def _work(self, peer: Peer) -> None:
        if peer.is_worker:
            await peer.coordinator.join_group(GROUP, create=True)
            async with trio.open_nursery() as nursery:
                for work in self.case.jobs:
                    nursery.start_soon(self._call, peer, work)

    # Faults.

    async def _take(self, step: Step) -> None:
        match step:
            case Wait(seconds):
                await trio.sleep(seconds)
            case Split(sides):
                pairs = permutations(self.case.machines, 2)
                apart = (a + b for a, b in pairs if any((a in side) != (b in side) for side in sides))
                self._set_cuts(frozenset(apart))
            case Cut(cuts):
                self._set_cuts(self.links.cuts.union(cuts))
            case Loss(share):
                self._network.line = replace(self.case.line, loss=share)
            case Start(slot):
                self._launch(slot)
                await trio.sleep(START_TIME)
            case End(slots, how):
                if how == "vanish":
                    slots = "".join(slot for slot in self._slots if slot.lower() in slots.lower())
                await self._end_all([self._slots.pop(slot) for slot in slots], how)

    def _set_cuts(self, cuts: Cuts) -> None:
        if cuts != self.links.cuts:
            self.links.change(cuts, now())
            self._network.heal()
            for cut in sorted(cuts):
                self._network.cut(cut[0], cut[1], both=False)

    async def _end_all(self, peers: list[Peer], how: str) -> None:
        for peer in peers:
            peer.stopping, peer.has_crashed, peer.has_vanished = now(), how != "stop", how == "vanish"
            if how == "stop":
                peer.scope.cancel()
            elif how == "crash":
                self._network.crash(f"{peer.host}:{peer.port}")
        for host in sorted({peer.host for peer in peers if peer.has_vanished}):
            self._network.crash(host, silent=True)
        for peer in peers:
            await peer.exited.wait()
            peer.ended = now()
