"""Plays a fleet case through the public API, as Kubernetes would, and records what each machine saw."""

from collections.abc import Iterable
from contextlib import closing, nullcontext, suppress
from dataclasses import dataclass, field
from math import inf
from pathlib import Path
from random import Random
from typing import Any

import trio

import gossipgroups as gg
from gossipgroups.process.logs import error_hook, warning_hook
from gossipgroups.testing import Line
from sims.jobs.fleet import bounds, cases
from sims.jobs.fleet.aliases import Aliases
from sims.jobs.fleet.cases import FIXED_SEEDS, JOIN_TIMEOUT, SEEDS, FleetCase
from sims.jobs.fleet.clock import MachineClock, is_on_machine
from sims.jobs.fleet.key_files import KeyFiles
from sims.jobs.fleet.network import CachingNetwork
from sims.jobs.fleet.network import true_time as now
from sims.jobs.plain.bounds import promise
from sims.jobs.plain.cases import GROUP, Work
from sims.jobs.plain.cluster import Cluster, Episode, Member

MAX_START = 3 * JOIN_TIMEOUT
"""Limits the wait for a pod, so that one that never starts is reported instead of hanging the search."""
# Seconds until a pod has an address, then until its name resolves, and until its process has loaded.
SANDBOX, PUBLICATION, IMPORTS = (0.5, 1.5), (0.3, 1.2), (0.6, 1.2)
TEARDOWN, RESTART_BACKOFF, READINESS_PERIOD = 0.5, 10.0, 10.0
SEED_PORT = 7946
GROUP_NAME_BYTES = 250


@dataclass(eq=False, kw_only=True)
class Pod(Member):
    """One machine and its process. `host` is its slot, and the times are on the true clock."""

    address: str
    published: float = inf
    started: float = inf
    stopping: float = inf
    ended: float = inf
    end: str = ""
    keeps_address: bool = False
    is_stuck: bool = False
    """Whether it has only the first key, whatever the others get."""
    missing_groups: int = 0
    """How many of the cluster's empty groups it lacked when its start returned."""
    is_ready: trio.Event = field(default_factory=trio.Event)

    def __repr__(self) -> str:
        return self.name

    @property
    def is_absent(self) -> bool:
        return any(absence.ended == inf for absence in self.absences)


class Fleet(Cluster):
    """The machines of a case, and their history."""

    case: FleetCase
    _network: CachingNetwork

    def __init__(self, case: FleetCase) -> None:
        super().__init__(case)
        self.pods: dict[str, Pod] = {}
        self.events: list[tuple[float, Pod, gg.Event]] = []
        """Each (time, pod, event) since the pod started."""
        self.rosters: list[tuple[float, Pod, frozenset[str]]] = []
        """Each (time, pod, members of the group) when a pod started or ended a run."""
        self.failed_starts: list[tuple[Episode, Pod]] = []
        """Each (episode, pod) in which no seed had replied."""
        self.splits: list[Episode] = []
        """The episodes in which a started pod that was present lacked another. `host` names both."""
        self.warnings: list[str] = []
        """Those since the last rotation step began."""
        self._slots: dict[str, Pod] = {}
        self._files: KeyFiles | None = None
        self._aliases = Aliases(case.alias, SEED_PORT)
        self._stuck = case.stuck
        self._empty_groups: set[str] = set()
        self._rng = Random(f"pods {case.seed}")

    async def _play(self) -> None:
        case = self.case
        error_hook.set(self.errors.append)
        leaves = [step for step in case.steps if isinstance(step, cases.Leave)]
        self._suspended = [step.slot for step in leaves if step.kind == "suspend"][:1]
        warning_hook.set(self.warnings.append)
        with (
            CachingNetwork(case.seed, case.line, case.dns_lag) as self._network,
            closing(KeyFiles(case.slots, case.stuck)) if case.has_keys else nullcontext() as self._files,
        ):
            if case.alias:
                self._network.use_aliases(self._aliases)
            if self._suspended:
                self._clock = MachineClock(self._network)
            async with trio.open_nursery() as self._nursery:
                for slot in case.slots:
                    self._create(slot)
                if case.past:
                    await self._await_whole()
                    pod = self._slots[case.hosts[0]]
                    await self._age(seeds=[pod.coordinator.node.address], keys=self._keys_of(pod))
                await self._settle_whole()
                await self._create_empty_groups()
                self.began = now()
                for step in case.steps:
                    await self._take(step)
                self.calm, self.first_balanced = now(), inf
                self.balanced = await self._settle_whole()
                self.ended = now()
                for pod in self._slots.values():
                    self._kill(pod)
                self._nursery.cancel_scope.cancel()

    # Observation.

    async def _settle_whole(self) -> dict[Work, float]:
        """Wait until all pods have started, are one cluster, and have divided the job."""
        await self._await_whole()
        return await self._settle(bounds.balance, watch=0)

    async def _await_whole(self) -> None:
        with trio.move_on_after(MAX_START):
            while any(pod.started == inf for pod in self._slots.values()):
                await self._changed.wait()
        with trio.move_on_after(bounds.split(self.case, bounds.REFRESH) + 1):
            while self.splits and self.splits[-1].ended == inf:
                await self._changed.wait()

    def _check_split(self) -> None:
        running = (pod for pod in self.pods.values() if pod.started <= now() < pod.stopping)
        pods = [pod for pod in running if not (pod.is_absent or pod.is_stuck)]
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

    async def _supervise(self, pod: Pod, imports: tuple[float, float] = IMPORTS) -> None:
        case, is_seed = self.case, self.case.name_of(pod.host) is not None
        is_on_machine.set(pod.host in self._suspended)
        options: dict[str, Any] = {
            "bind": f"0.0.0.0:{SEED_PORT if is_seed else 0}",
            "seeds": self._seed_names(pod),
            "config": case.config_of(pod.host),
            "join_timeout": JOIN_TIMEOUT,
        }
        while True:
            await self._delay(imports)
            options["keys"] = self._keys_of(pod)
            began = now()
            with suppress(gg.SeedsUnreachable):
                async with gg.open_coordinator(pod.name, **options) as pod.coordinator:
                    await self._serve(pod)
            self.failed_starts.append((Episode("start", pod.name, began, now()), pod))
            await trio.sleep(RESTART_BACKOFF)

    def _seed_names(self, pod: Pod) -> list[str]:
        names = sorted(set(filter(None, map(self.case.name_of, self.case.slots))))
        # Behind a proxy, a seed would not recognise its own alias, and could not start the cluster.
        is_direct = not self.case.alias or (self.case.alias == "proxy" and pod.host in SEEDS)
        return names if is_direct else [f"alias-{name}" for name in names]

    def _keys_of(self, pod: Pod) -> Path | gg.KeyRing | None:
        if self._files is None:
            return None
        path = self._files.path(pod.host)
        return path if self.case.reloads_keys else gg.KeyFile(path).read()

    async def _create_empty_groups(self) -> None:
        """Enlarge the state with something that outlives every generation."""
        count = self.case.state_size // GROUP_NAME_BYTES
        groups = [str(number).ljust(GROUP_NAME_BYTES, "x") for number in range(count)]
        async with trio.open_nursery() as nursery:
            for group in groups:
                nursery.start_soon(self._slots[self.case.hosts[0]].coordinator.create_group, group)
        self._empty_groups = set(groups)

    async def _serve(self, pod: Pod) -> None:
        async with pod.coordinator.events() as events, trio.open_nursery() as nursery:
            pod.started = now()
            pod.missing_groups = len(self._empty_groups - set(pod.coordinator.get_groups()))
            self._check_split()
            self._notify()
            nursery.start_soon(self._work, pod)
            async for event in events:
                self.events.append((now(), pod, event))
                self._check_split()

    async def _work(self, pod: Pod) -> None:
        self._nursery.start_soon(self._probe, pod)
        if self.case.past:
            await self._has_aged.wait()
        if pod.host not in SEEDS:
            await pod.coordinator.join_group(GROUP, create=True)
            await self._call(pod, self.case.work)

    async def _job(self, member: Member, work: Work, shard: int = 0) -> None:
        pod = self.pods[member.name]
        token = is_on_machine.set(False)  # runs are recorded on the true clock
        self.rosters.append((now(), pod, pod.coordinator.get_members(GROUP)))
        try:
            await super()._job(pod, work, shard)
        finally:
            is_on_machine.reset(token)
            if pod.stopping == self.ended == inf:
                self.rosters.append((now(), pod, pod.coordinator.get_members(GROUP)))

    # The orchestrator.

    async def _delay(self, seconds: tuple[float, float]) -> None:
        await trio.sleep(self._rng.uniform(*seconds))

    def _create(self, slot: str) -> Pod:
        number = next(self._numbers)
        pod = Pod(slot, f"{slot}{number}", born=now(), address=f"10.0.1.{number + 1}")
        pod.is_stuck = slot == self._stuck
        self._slots[slot] = self.pods[pod.name] = pod
        self._nursery.start_soon(self._host, pod)
        return pod

    async def _host(self, pod: Pod) -> None:
        """Run a pod. Its name resolves even before it is ready, as with `publishNotReadyAddresses`."""
        name, alias = self.case.name_of(pod.host), self._aliases.make_alias(pod.address)
        records, alias_records = self._network.records[name], self._network.records[f"alias-{name}"]
        if self.case.layout == "fixed":  # or a late lookup of the second seed would trigger a ping
            records.append(pod.address)
        await self._delay(SANDBOX)
        with pod.scope:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._network.run, pod.address, self._supervise, pod)
                await self._delay(PUBLICATION)
                records.append(pod.address)
                alias_records.append(alias)
                pod.published = now()
                if pod.host in SEEDS and not self.case.probes_seeds:
                    pod.is_ready.set()
        pod.ended = now()
        if pod.keeps_address:
            pod.exited.set()
            return
        await trio.sleep(TEARDOWN)
        records[:] = [address for address in records if address != pod.address]
        alias_records[:] = [address for address in alias_records if address != alias]
        self._network.ingress[pod.address] = Line(loss=1.0)
        pod.exited.set()

    async def _probe(self, pod: Pod) -> None:
        await self._delay((0, READINESS_PERIOD))
        pod.is_ready.set()

    async def _take(self, step: cases.Step) -> None:
        match step:
            case cases.Wait(seconds):
                await trio.sleep(seconds)
            case cases.Replace(slots, end, at_once):
                present = [slot for slot in slots or self.case.slots if not self._slots[slot].is_absent]
                seeds = [slot for slot in reversed(present) if slot in SEEDS]
                queues = present if at_once else (seeds, [slot for slot in present if slot not in seeds])
                async with trio.open_nursery() as nursery:
                    for queue in queues:
                        nursery.start_soon(self._roll, queue, end)
            case cases.Restart(downtime, end):
                async with trio.open_nursery() as nursery:
                    for slot in FIXED_SEEDS:
                        nursery.start_soon(self._restart, self._slots[slot], downtime, end)
            case cases.Leave(kind, slot):
                self._leave(self._slots[slot], kind)
            case cases.Distribute(keys, delays) if self._files:
                self.warnings.clear()
                self._files.distribute(keys, delays, self._nursery)
            case cases.Verify() if self._files:
                await self._verify(self._files)
            case cases.Outage(slot, seconds, end):
                await self._delete(self._slots[slot], end)
                await trio.sleep(seconds)
                with trio.move_on_after(READINESS_PERIOD):  # it cannot start with only a removed key
                    await self._create(slot).is_ready.wait()
            case cases.Unstick() if self._files:
                slot, self._stuck = self._stuck, ""
                await self._files.unstick()
                await self._delete(self._slots[slot], "stop")
                self._create(slot)
            case cases.Return():
                self._return(next(pod for pod in self._slots.values() if pod.is_absent))
        self._check_split()

    async def _verify(self, files: KeyFiles) -> None:
        def has_switched(pod: Pod) -> bool:
            return pod.started < inf and pod.coordinator.node.key_ids == files.latest.ids

        with trio.move_on_after(MAX_START + 60):
            while files.is_delivering or not all(map(has_switched, self._slots.values())):
                await trio.sleep(1)
            return
        self.errors.append(AssertionError(f"the machines did not switch to {files.latest}"))

    async def _roll(self, slots: Iterable[str], end: str) -> None:
        """Replace pods in turn. A Deployment starts the new pod first, and a StatefulSet stops the old one.

        A majority allows no extra process, and needs each new voter to mature.
        """
        work = self.case.work
        for slot in slots:
            old, has_surge = self._slots[slot], slot not in SEEDS and work.majority is None
            if not has_surge:
                await self._delete(old, end)
            with trio.move_on_after(MAX_START):
                await self._create(slot).is_ready.wait()
            if has_surge:
                await self._delete(old, end)
            elif slot not in SEEDS:
                await trio.sleep(promise(work))

    async def _restart(self, old: Pod, downtime: float, end: str) -> None:
        async def host() -> None:
            with pod.scope:
                await self._network.run(pod.address, self._supervise, pod, (downtime, downtime))
            pod.ended = now()
            pod.exited.set()

        old.keeps_address = True
        await self._delete(old, end)
        name = f"{old.host}{next(self._numbers)}"
        pod = Pod(old.host, name, born=now(), address=old.address, published=now())
        self._slots[pod.host] = self.pods[pod.name] = pod
        self._nursery.start_soon(host)

    async def _delete(self, pod: Pod, end: str) -> None:
        pod.stopping, pod.end = now(), end
        self._check_split()
        if end == "stop":
            pod.scope.cancel()
        else:
            self._kill(pod, silent=end == "vanish")
        await pod.exited.wait()

    def _kill(self, pod: Pod, *, silent: bool = False) -> None:
        pod.has_crashed = True
        self._network.crash(pod.address, silent=silent)

    def _leave(self, pod: Pod, kind: str) -> None:
        pod.absences.append(Episode(kind, pod.name, now()))
        if kind != "sleep":
            self._network.disconnect(pod.address)
        if kind != "offline":
            self._network.pause(pod.address)
        if kind == "suspend":
            self._clock.stop()

    def _return(self, pod: Pod) -> None:
        pod.absences[-1].ended = now()
        if pod.absences[-1].kind == "suspend":
            self._clock.resume()
        self._network.reconnect()
        self._network.resume(pod.address)
