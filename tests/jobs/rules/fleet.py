"""Plays a fleet case through the public API, as Kubernetes would, and records what each machine saw."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass, field
from math import inf
from random import Random

import trio

import gossipgroups as gg
from gossipgroups.logs import error_hook
from gossipgroups.testing import Line, Uniform
from tests.jobs.rules import availability_bounds, fleet_bounds
from tests.jobs.rules.availability_cases import GROUP, ROUND_TRIPS
from tests.jobs.rules.availability_cluster import Cluster, Episode, Member
from tests.jobs.rules.fleet_cases import (
    FIXED_SEEDS,
    JOIN_TIMEOUT,
    SEEDS,
    Leave,
    Replace,
    Restart,
    Return,
    Wait,
)
from tests.jobs.rules.fleet_clock import MachineClock, is_on_machine
from tests.jobs.rules.fleet_network import CachingNetwork
from tests.jobs.rules.fleet_network import true_time as now

MAX_START = 3 * JOIN_TIMEOUT
"""Limits the wait for a pod, so that one that never starts is reported instead of hanging the search."""
# Seconds until a pod has an address, then until its name resolves, and until its process has loaded.
SANDBOX, PUBLICATION, IMPORTS = (0.5, 1.5), (0.3, 1.2), (0.6, 1.2)
TEARDOWN, RESTART_BACKOFF, READINESS_PERIOD = 0.5, 10.0, 10.0


@dataclass(eq=False)
class Pod(Member):
    """One machine and its process. `host` is its slot, and the times are on the true clock."""

    address: str = ""
    coordinator: gg.Coordinator | None = None
    published: float = inf
    started: float = inf
    stopping: float = inf
    ended: float = inf
    end: str = ""
    keeps_address: bool = False
    absences: list[Episode] = field(default_factory=list)
    is_ready: trio.Event = field(default_factory=trio.Event)

    def __repr__(self):
        return self.name

    @property
    def is_absent(self):
        return any(absence.ended == inf for absence in self.absences)


class Fleet(Cluster):
    """The machines of a case, and their history."""

    def __init__(self, case):
        super().__init__(case)
        self.pods = {}
        self.events = []
        """Each (time, pod, event) since the pod started."""
        self.rosters = []
        """Each (time, pod, members of the group) when a pod started or ended a run."""
        self.failed_starts = []
        """Each (episode, pod) in which no seed had replied."""
        self.splits = []
        """The episodes in which a started pod that was present lacked another. `host` names both."""
        self._rng = Random(f"pods {case.seed}")

    async def _play(self):
        case, round_trip = self.case, ROUND_TRIPS[self.case.preset]
        line = Line(latency=Uniform(0.45 * round_trip, 0.55 * round_trip))
        error_hook.set(self.errors.append)
        suspended = [step.slot for step in case.steps if isinstance(step, Leave) and step.kind == "suspend"]
        with CachingNetwork(case.seed, line, case.dns_lag) as self._network:
            self._clock, self._suspended = MachineClock(self._network) if suspended else None, suspended[:1]
            async with trio.open_nursery() as self._nursery:
                for slot in case.slots:
                    self._create(slot)
                await self._settle_whole()
                self.began = now()
                for step in case.steps:
                    await self._take(step)
                self.calm, self.first_balanced = now(), inf
                self.balanced = await self._settle_whole()
                self.ended = now()
                for pod in self._members.values():
                    self._crash(pod)
                self._nursery.cancel_scope.cancel()

    # Observation.

    async def _settle_whole(self):
        """Wait until all pods have started, are one cluster, and have divided the job."""
        with trio.move_on_after(MAX_START):
            while any(pod.started == inf for pod in self._members.values()):
                await self._changed.wait()
        with trio.move_on_after(fleet_bounds.split(self.case, fleet_bounds.REFRESH) + 1):
            while self.splits and self.splits[-1].ended == inf:
                await self._changed.wait()
        return await self._settle(fleet_bounds.balance, watch=0)

    def _check_split(self):
        pods = [
            pod for pod in self.pods.values() if pod.started <= now() < pod.stopping and not pod.is_absent
        ]
        lacking = []
        for pod in pods:
            live = {node.name for node in pod.coordinator.nodes() if node.status.live}
            lacking += [f"{pod} lacks {other}" for other in pods if other.name not in live]
            if lacking:
                break
        is_split = bool(self.splits) and self.splits[-1].ended == inf
        if lacking and not is_split:
            self.splits.append(Episode("split", lacking[0], now()))
        elif is_split and not lacking:
            self.splits[-1].ended = now()
            self._notify()

    # The application.

    async def _main(self, pod, imports=IMPORTS):
        case, is_seed = self.case, self.case.name_of(pod.host) is not None
        is_on_machine.set(pod.host in self._suspended)
        options = {
            "bind": f"0.0.0.0:{7946 if is_seed else 0}",
            "seeds": sorted({case.name_of(slot) for slot in case.slots} - {None}),
            "config": case.config,
            "join_timeout": JOIN_TIMEOUT,
        }
        while True:
            await self._delay(imports)
            began = now()
            with suppress(gg.SeedsUnreachable):
                async with gg.open_coordinator(pod.name, **options) as pod.coordinator:
                    await self._serve(pod, pod.coordinator)
            self.failed_starts.append((Episode("start", pod.name, began, now()), pod))
            await trio.sleep(RESTART_BACKOFF)

    async def _serve(self, pod, coordinator):
        async with coordinator.events() as events, trio.open_nursery() as nursery:
            pod.started = now()
            self._check_split()
            self._notify()
            nursery.start_soon(self._work, pod, coordinator)
            async for event in events:
                self.events.append((now(), pod, event))
                self._check_split()

    async def _work(self, pod, coordinator):
        self._nursery.start_soon(self._probe, pod)
        if pod.host not in SEEDS:
            await coordinator.join_group(GROUP, create=True)
            await self._call(pod, coordinator, self.case.work)

    async def _job(self, pod, coordinator, work, shard=0):
        token = is_on_machine.set(False)  # runs are recorded on the true clock
        self.rosters.append((now(), pod, coordinator.get_members(GROUP)))
        try:
            await super()._job(pod, coordinator, work, shard)
        finally:
            is_on_machine.reset(token)
            if pod.stopping == self.ended == inf:
                self.rosters.append((now(), pod, coordinator.get_members(GROUP)))

    # The orchestrator.

    async def _delay(self, bounds):
        await trio.sleep(self._rng.uniform(*bounds))

    def _create(self, slot):
        number = next(self._numbers)
        pod = Pod(slot, f"{slot}{number}", now(), False, address=f"10.0.1.{number + 1}")
        self._members[slot] = self.pods[pod.name] = pod
        self._nursery.start_soon(self._host, pod)
        return pod

    async def _host(self, pod):
        """Run a pod. Its name resolves even before it is ready, as with `publishNotReadyAddresses`."""
        records = self._network.records[self.case.name_of(pod.host)]
        if self.case.layout == "fixed":  # or a late lookup of the second seed would trigger a ping
            records.append(pod.address)
        await self._delay(SANDBOX)
        with pod.scope:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._network.run, pod.address, self._main, pod)
                await self._delay(PUBLICATION)
                records.append(pod.address)
                pod.published = now()
                if pod.host in SEEDS and not self.case.probes_seeds:
                    pod.is_ready.set()
        pod.ended = now()
        if pod.keeps_address:
            pod.exited.set()
            return
        await trio.sleep(TEARDOWN)
        records[:] = [address for address in records if address != pod.address]
        self._network.ingress[pod.address] = Line(loss=1.0)
        pod.exited.set()

    async def _probe(self, pod):
        await self._delay((0, READINESS_PERIOD))
        pod.is_ready.set()

    async def _take(self, step):
        match step:
            case Wait(seconds):
                await trio.sleep(seconds)
            case Replace(slots, end, at_once):
                slots = [slot for slot in slots or self.case.slots if not self._members[slot].is_absent]
                seeds = [slot for slot in reversed(slots) if slot in SEEDS]
                queues = slots if at_once else (seeds, [slot for slot in slots if slot not in seeds])
                async with trio.open_nursery() as nursery:
                    for queue in queues:
                        nursery.start_soon(self._roll, queue, end)
            case Restart(downtime, end):
                async with trio.open_nursery() as nursery:
                    for slot in FIXED_SEEDS:
                        nursery.start_soon(self._restart, self._members[slot], downtime, end)
            case Leave(kind, slot):
                self._leave(self._members[slot], kind)
            case Return():
                self._return(next(pod for pod in self._members.values() if pod.is_absent))
        self._check_split()

    async def _roll(self, slots, end):
        """Replace pods in turn. A Deployment starts the new pod first, and a StatefulSet stops the old one.

        A majority allows no extra process, and needs each new voter to mature.
        """
        work = self.case.work
        for slot in slots:
            old, has_surge = self._members[slot], slot not in SEEDS and work.majority is None
            if not has_surge:
                await self._delete(old, end)
            with trio.move_on_after(MAX_START):
                await self._create(slot).is_ready.wait()
            if has_surge:
                await self._delete(old, end)
            elif slot not in SEEDS:
                await trio.sleep(availability_bounds.promise(work))

    async def _restart(self, old, downtime, end):
        async def host():
            with pod.scope:
                await self._network.run(pod.address, self._main, pod, (downtime, downtime))
            pod.ended = now()
            pod.exited.set()

        old.keeps_address = True
        await self._delete(old, end)
        pod = Pod(
            old.host, f"{old.host}{next(self._numbers)}", now(), False, address=old.address, published=now()
        )
        self._members[pod.host] = self.pods[pod.name] = pod
        self._nursery.start_soon(host)

    async def _delete(self, pod, end):
        pod.stopping, pod.end = now(), end
        self._check_split()
        if end == "stop":
            pod.scope.cancel()
        else:
            self._crash(pod, silent=end == "vanish")
        await pod.exited.wait()

    def _crash(self, pod, *, silent=False):
        pod.has_crashed = True
        self._network.crash(pod.address, silent=silent)

    def _leave(self, pod, kind):
        pod.absences.append(Episode(kind, pod.name, now()))
        if kind != "sleep":
            self._network.disconnect(pod.address)
        if kind != "offline":
            self._network.pause(pod.address)
        if kind == "suspend":
            self._clock.stop()

    def _return(self, pod):
        pod.absences[-1].ended = now()
        if pod.absences[-1].kind == "suspend":
            self._clock.resume()
        self._network.reconnect()
        self._network.resume(pod.address)
