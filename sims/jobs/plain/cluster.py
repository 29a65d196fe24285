"""Plays a case of the availability search through the public API, and records what ran when."""

from collections import Counter
from collections.abc import Callable, Collection
from contextvars import ContextVar
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import count
from math import inf
from typing import Any, Self

import trio
from trio import current_time as now
from trio.testing import MockClock

import gossipgroups as gg
from gossipgroups.api.base import snapshot_of
from gossipgroups.jobs.rules.listing import claim_in
from gossipgroups.jobs.rules.record import Claim
from gossipgroups.process.logs import error_hook
from gossipgroups.testing.scheduler import Suspension, seeded_scheduler
from sims.ageing.coordinators import age_coordinators
from sims.harness.coordinators import Process, open_coordinators
from sims.harness.runs import Run
from sims.jobs.plain import bounds
from sims.jobs.plain.cases import GROUP, Case, Fault, Work

calling_host: ContextVar[str | None] = ContextVar("calling_host", default=None)
"""Set in the tasks that call for jobs, but not in those of the coordinator."""


class JobError(Exception):
    """The failure of a broken member or a poisoned shard."""


@dataclass(eq=False, kw_only=True)
class Member(Process):
    born: float = field(default_factory=now)
    has_other_arguments: bool = False
    has_crashed: bool = False
    absences: list[Episode] = field(default_factory=list)
    """In a fleet, the intervals in which its machine slept or was offline."""

    def claims_of_others(self, work: Work) -> list[Claim]:
        """Return the other members' claims for a job, as this process knows them."""
        job = work.job
        own_id = self.coordinator.node.node_id
        records = snapshot_of(self.coordinator).claims.get(job.claim_group, {})
        claims = (
            claim_in(record)
            for name, record in records.items()
            if name.startswith(job.id) and record.node_id != own_id
        )
        return [claim for claim in claims if claim is not None]


@dataclass(eq=False, kw_only=True)
class JobRun(Run):
    """A run, with what the measures need to judge it."""

    member: Member
    work: Work
    shard: int
    token: int
    alive: frozenset[str]
    """The members that its process considered alive when it began."""
    is_doomed: bool = False
    """Whether it began during a fault that makes it raise."""
    broken: trio.Event = field(default_factory=trio.Event)
    highest_known_token: int = 0
    """The highest token in the other members' claims when it began."""
    knew_of_overlap: bool = False
    """Whether another member's claim showed its shard as running when it was cancelled."""
    had_enough_callers: bool = False
    """Whether it was cancelled although its process knew enough callers for `min_members`."""

    def __repr__(self) -> str:
        return (
            f"<{self.work.key!r}/{self.shard} on {self.member.name} {self.started:.3f} to {self.ended:.3f}>"
        )


@dataclass
class Episode:
    """An interval in which a fault was present."""

    kind: str
    host: str
    began: float
    ended: float = inf
    is_even_split: bool = False
    """Whether it isolates one of only two members, so that neither can tell which one is cut off."""


class Cluster:
    """The members of a case, and their history."""

    def __init__(self, case: Case) -> None:
        self.case = case
        self.runs: list[JobRun] = []
        self.episodes: list[Episode] = []
        self.errors: list[BaseException] = []
        self.began = self.calm = self.ended = inf
        """When the faults began, when the last one ended, and when the observation did."""
        self.aged = 0.0
        """When the case's past ended, and the members could join the group."""
        self.formed: dict[Work, float] = {}
        self.balanced: dict[Work, float] = {}
        """For each job, since when it was balanced without interruption, before the faults and after them."""
        self.first_balanced = inf
        """When all jobs were first balanced after the faults."""
        self.regained: list[tuple[str, Work, float]] = []
        """For each fault and job, the seconds from the fault's end until its member had its share."""
        self._members: dict[str, Member] = {}
        self._numbers, self._changed = count(), trio.Event()
        self._has_aged = trio.Event()

    def play(self) -> Self:
        with seeded_scheduler(self.case.seed):
            trio.run(self._play, clock=MockClock(autojump_threshold=0))
        return self

    def can_run(self, work: Work, absent: Collection[str]) -> bool:
        """Return whether all shards of a job could run without these hosts."""
        hosts = [host for host in self.case.hosts if host not in absent]
        needed = max(work.min_members, work.majority.of // 2 + 1 if work.majority else 1)
        return len(hosts) >= needed and sum(self.case.limit(host, work) for host in hosts) >= work.count

    def runs_of(self, work: Work, shard: int) -> list[JobRun]:
        return [r for r in self.runs if (r.work, r.shard) == (work, shard) and r.started < self.ended]

    def episodes_of(self, host: str, kinds: Collection[str]) -> list[Episode]:
        return [one for one in self.episodes if one.host == host and one.kind in kinds]

    async def _play(self) -> None:
        case = self.case
        error_hook.set(lambda error: None if isinstance(error, JobError) else self.errors.append(error))
        async with open_coordinators(case.seed, list(case.hosts), case.line) as self._processes:
            self._network, self._nursery = self._processes.network, self._processes.nursery
            for host, seconds in (case.clock_offsets or {}).items():
                self._network.set_clock_offset(host, seconds)
            for host in case.hosts:
                self._start(host)
            if case.past:
                await self._age(seeds=list(case.hosts[0]))
            self.formed = await self._settle(bounds.formation, watch=0)
            self.began, self.first_balanced = now(), inf
            async with trio.open_nursery() as faults:
                self._disturb(faults)
            self.calm = now()
            self.balanced = await self._settle(bounds.balance, case.watch)
            self.ended = now()
            for member in self._members.values():
                self._crash(member)

    async def _age(self, **options: Any) -> None:
        await age_coordinators(self._network, self.case.past, self.case.config, [GROUP], **options)
        self.aged = now()
        self._has_aged.set()

    # Observation.

    def _running(self, work: Work) -> list[JobRun]:
        return [run for run in self.runs if run.work == work and run.ended == inf]

    def _is_balanced(self, case: Case, work: Work) -> bool:
        """Return whether each shard runs once, and no move would bring the shares closer to the weights."""
        runs = self._running(work)
        if sorted(run.shard for run in runs) != list(range(work.count)):
            return False
        if any(run.cancelled < inf or run.broken.is_set() for run in runs):
            return False
        shares = Counter(run.host for run in runs)
        if work.shards is None:
            return True
        if any(number > case.limit(host, work) for host, number in shares.items()):
            return False
        dearest = max(number / case.weight(host) for host, number in shares.items())
        with_room = (host for host in case.hosts if shares[host] < case.limit(host, work))
        return all(dearest <= (shares[host] + 1) / case.weight(host) for host in with_room)

    async def _settle(self, bound: Callable[[Any, Work], float], watch: float) -> dict[Work, float]:
        """Wait until all jobs are balanced and quiet, and return since when each has been balanced."""
        case, began, quiet = self.case, now(), bounds.handover(self.case)
        since: dict[Work, float] = {}
        deadline = began + max(watch, *(bound(case, work) for work in case.jobs)) + quiet
        while True:
            since = {work: since.get(work, now()) for work in case.jobs if self._is_balanced(case, work)}
            until = deadline
            if len(since) == len(case.jobs):
                self.first_balanced = min(self.first_balanced, now())
                until = min(deadline, max(now() + quiet, began + watch))
            with trio.move_on_at(until) as timeout:
                await self._changed.wait()
            if timeout.cancelled_caught:
                return since

    async def _await_share(self, host: str, work: Work) -> None:
        """Record how long a member takes to regain its share, even while another fault continues."""
        case, began = self.case, now()
        quota = work.count * case.weight(host) // sum(map(case.weight, case.hosts)) if work.shards else 0
        with trio.move_on_after(bounds.balance(case, work) + 1):
            while sum(run.host == host for run in self._running(work)) < min(quota, case.limit(host, work)):
                await self._changed.wait()
        if self.can_run(work, {fault.host for fault in case.faults} - {host}):
            self.regained.append((host, work, now() - began))

    def _notify(self) -> None:
        self._changed.set()
        self._changed = trio.Event()

    # The application.

    def _start(self, host: str, *, has_other_arguments: bool = False) -> None:
        case, name = self.case, f"{host}{next(self._numbers)}"
        self._members[host] = member = Member(host, name, has_other_arguments=has_other_arguments)
        has_lease = any(fault.kind == "lease" and fault.host == host for fault in case.faults)
        lease = 2 * case.config.probe_period if has_lease else None
        seeds, main = list(case.seeds or case.hosts), partial(self._main, member, lease)
        config = case.config_of(host)
        options: dict[str, Any] = {"seeds": seeds, "config": config, "lease": lease, "start_alone": True}
        self._nursery.start_soon(partial(self._processes.run, member, main, **options))

    async def _main(self, member: Member, lease: float | None, coordinator: gg.Coordinator) -> None:
        while self.case.past and not self._has_aged.is_set():
            if lease:
                coordinator.renew_lease()
            with trio.move_on_after(lease / 4 if lease else inf):
                await self._has_aged.wait()
        async with trio.open_nursery() as nursery:
            await coordinator.join_group(GROUP, create=True)
            for number in range((self.case.hosted or {}).get(member.host, 0)):
                nursery.start_soon(self._host_member, coordinator, f"{member.name}+{number}")
            for work in self.case.jobs:
                nursery.start_soon(self._call, member, work)
            while lease:
                if member.host not in self._affected("lease"):
                    coordinator.renew_lease()
                await trio.sleep(lease / 4)

    async def _host_member(self, coordinator: gg.Coordinator, name: str) -> None:
        async with coordinator.membership(GROUP, member_id=name) as membership:
            await membership.wait_gone()

    async def _call(self, member: Member, work: Work, share: gg.Share | None = None) -> None:
        calling_host.set(member.host)
        case, job = self.case, partial(self._job, member, work)
        shards, majority = work.shards, work.majority
        if member.has_other_arguments:
            if majority:
                majority = replace(majority, lease=majority.lease - 1)
            elif shards:
                shards += 1
            else:
                majority = gg.Majority(len(case.hosts))
        options: dict[str, Any] = {"key": work.key, "majority": majority, "min_members": work.min_members}
        if shards is None:
            await gg.run_in_one(member.coordinator, GROUP, job, **options)
        else:
            options |= {"weight": case.weight(member.host), "limit": (case.limits or {}).get(member.host)}
            await gg.run_shards(member.coordinator, GROUP, shards, job, share=share, **options)

    async def _job(self, member: Member, work: Work, shard: int = 0) -> None:
        if member.has_crashed:  # a simulated crash lets a task run until it first waits
            await trio.sleep_forever()
        alive = frozenset(node.name for node in member.coordinator.nodes() if node.status == gg.Status.ALIVE)
        host, token = member.host, gg.fencing_token()
        run = JobRun(host, shard=shard, started=now(), member=member, work=work, token=token, alive=alive)
        run.highest_known_token = max((claim.fence for claim in member.claims_of_others(work)), default=0)
        self.runs.append(run)
        run.is_doomed = self._break(run)
        self._notify()
        try:
            await self._run_until_broken(run)
            await trio.sleep(0.05)
            raise JobError
        except trio.Cancelled:
            run.cancelled = now()
            claims = member.claims_of_others(work)
            run.knew_of_overlap = any(claim.running >> shard & 1 for claim in claims)
            run.had_enough_callers = 1 + len(claims) >= work.min_members
            self._notify()
            with trio.CancelScope(shield=True):
                await trio.sleep(self.case.cleanup)
            raise
        finally:
            run.ended = now()
            self._notify()

    async def _run_until_broken(self, run: JobRun) -> None:
        await run.broken.wait()

    def _break(self, run: JobRun) -> bool:
        is_poisoned = self._affected("poison") and (run.work, run.shard) == (self.case.jobs[0], 0)
        if is_poisoned or run.host in self._affected("raise"):
            run.broken.set()
        return run.broken.is_set()

    # Faults.

    def _disturb(self, nursery: trio.Nursery) -> None:
        for fault in self.case.faults:
            nursery.start_soon(self._repeat, fault)

    def _affected(self, kind: str) -> list[str]:
        return [one.host for one in self.episodes if one.kind == kind and one.ended == inf]

    def _group_size(self) -> int:
        """Return the number of hosts that have not left gracefully."""
        return sum(member.has_crashed or not member.exited.is_set() for member in self._members.values())

    async def _repeat(self, fault: Fault) -> None:
        for number in range(fault.times):
            await trio.sleep(fault.up if number else fault.at)
            is_even_split = fault.kind == "isolate" and self._group_size() == 2
            episode = Episode(fault.kind, fault.host, now(), is_even_split=is_even_split)
            self.episodes.append(episode)
            await self._inject(fault.kind, fault.host, fault.down)
            episode.ended = now()
            if fault.kind == "isolate":
                self._partition()
        for work in self.case.jobs if fault.host else ():
            self._nursery.start_soon(self._await_share, fault.host, work)

    async def _inject(self, kind: str, host: str, seconds: float) -> None:
        match kind:
            case "stop" | "crash" | "vanish":
                await self._end(host, kind)
                await trio.sleep(seconds)
                self._start(host)
            case "arguments":
                await self._end(host, "stop")
                self._start(host, has_other_arguments=True)
                await trio.sleep(seconds)
                await self._end(host, "stop")
                self._start(host)
            case "isolate":
                self._partition()
                await trio.sleep(seconds)
            case "pause" | "busy":
                self._network.pause(host, busy=kind == "busy")
                await trio.sleep(seconds)
                self._network.resume(host)
            case "block":
                suspension = Suspension(lambda task: task.context.get(calling_host) == host)
                await trio.sleep(seconds)
                suspension.end()
            case "raise" | "poison":
                for run in self.runs:
                    if run.ended == inf:
                        self._break(run)
                await trio.sleep(seconds)
            case "lease":
                await trio.sleep(seconds)
            case _:
                raise ValueError(f"unknown kind of fault {kind!r}; use one of KINDS")

    async def _end(self, host: str, kind: str) -> None:
        member = self._members[host]
        if kind == "stop":
            member.scope.cancel()
        else:
            self._crash(member, silent=kind == "vanish")
        await member.exited.wait()

    def _crash(self, member: Member, *, silent: bool = False) -> None:
        member.has_crashed = True
        self._network.crash(member.host, silent=silent)

    def _partition(self) -> None:
        self._network.heal()
        if isolated := self._affected("isolate"):
            self._network.partition(*([host] for host in isolated))
