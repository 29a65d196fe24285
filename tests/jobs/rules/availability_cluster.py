"""Plays a case of the availability search through the public API, and records what ran when."""

from __future__ import annotations

from collections import Counter
from contextvars import ContextVar
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import count
from math import inf

import trio
from trio import current_time as now
from trio.testing import MockClock

import gossipgroups as gg
from gossipgroups.logs import error_hook
from gossipgroups.testing import Line, SimulatedNetwork, Uniform
from gossipgroups.testing.scheduler import Suspension, seeded_scheduler
from tests.jobs.rules import availability_bounds as bounds
from tests.jobs.rules.availability_cases import GROUP, ROUND_TRIPS, Work

calling_host = ContextVar("calling_host", default=None)
"""Set in the tasks that call for jobs, but not in those of the coordinator."""


class JobError(Exception):
    """The failure of a broken member or a poisoned shard."""


@dataclass(eq=False)
class Member:
    """One process."""

    host: str
    name: str
    born: float
    has_other_arguments: bool
    has_crashed: bool = False
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    exited: trio.Event = field(default_factory=trio.Event)


@dataclass(eq=False)
class Run:
    """One execution of a job or shard, including its cleanup."""

    member: Member
    work: Work
    shard: int
    token: int
    alive: frozenset
    """The members that its process considered alive when it began."""
    began: float
    cancelled: float = inf
    ended: float = inf
    is_doomed: bool = False
    """Whether it began during a fault that makes it raise."""
    broken: trio.Event = field(default_factory=trio.Event)

    @property
    def host(self):
        return self.member.host

    def __repr__(self):
        return f"<{self.work.key!r}/{self.shard} on {self.member.name} {self.began:.3f} to {self.ended:.3f}>"


@dataclass
class Episode:
    """An interval in which a fault was present."""

    kind: str
    host: str
    began: float
    ended: float = inf


class Cluster:
    """The members of a case, and their history."""

    def __init__(self, case):
        self.case = case
        self.runs, self.episodes, self.errors = [], [], []
        self.began = self.calm = self.ended = inf
        """When the faults began, when the last one ended, and when the observation did."""
        self.formed, self.balanced = {}, {}
        """For each job, since when it was balanced without interruption, before the faults and after them."""
        self.first_balanced = inf
        """When all jobs were first balanced after the faults."""
        self.regained = []
        """For each fault and job, the seconds from the fault's end until its member had its share."""
        self._members, self._numbers = {}, count()
        self._changed = trio.Event()

    def play(self):
        with seeded_scheduler(self.case.seed):
            trio.run(self._play, clock=MockClock(autojump_threshold=0))
        return self

    def can_run(self, work, absent):
        """Return whether all shards of a job could run without these hosts."""
        hosts = [host for host in self.case.hosts if host not in absent]
        needed = max(work.min_members, work.majority.of // 2 + 1 if work.majority else 1)
        return len(hosts) >= needed and sum(self.case.limit(host, work) for host in hosts) >= work.count

    async def _play(self):
        case, round_trip = self.case, ROUND_TRIPS[self.case.preset]
        line = Line(latency=Uniform(0.45 * round_trip, 0.55 * round_trip))
        error_hook.set(lambda error: isinstance(error, JobError) or self.errors.append(error))
        with SimulatedNetwork(case.seed, hosts=list(case.hosts), line=line) as self._network:
            for host, seconds in (case.clock_offsets or {}).items():
                self._network.set_clock_offset(host, seconds)
            async with trio.open_nursery() as self._nursery:
                for host in case.hosts:
                    self._start(host)
                self.formed = await self._settle(bounds.formation, watch=0)
                self.began, self.first_balanced = now(), inf
                async with trio.open_nursery() as faults:
                    self._disturb(faults)
                self.calm = now()
                self.balanced = await self._settle(bounds.balance, case.watch)
                self.ended = now()
                for member in self._members.values():
                    self._crash(member)
                self._nursery.cancel_scope.cancel()

    # Observation.

    def _running(self, work):
        return [run for run in self.runs if run.work == work and run.ended == inf]

    def _is_balanced(self, case, work):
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

    async def _settle(self, bound, watch):
        """Wait until all jobs are balanced and quiet, and return since when each has been balanced."""
        case, began, since = self.case, now(), {}
        quiet = bounds.handover(case)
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

    async def _await_share(self, host, work):
        """Record how long a member takes to regain its share, even while another fault continues."""
        case, began = self.case, now()
        quota = work.count * case.weight(host) // sum(map(case.weight, case.hosts)) if work.shards else 0
        with trio.move_on_after(bounds.balance(case, work) + 1):
            while sum(run.host == host for run in self._running(work)) < min(quota, case.limit(host, work)):
                await self._changed.wait()
        if self.can_run(work, {fault.host for fault in case.faults} - {host}):
            self.regained.append((host, work, now() - began))

    def _notify(self):
        self._changed.set()
        self._changed = trio.Event()

    # The application.

    def _start(self, host, *, has_other_arguments=False):
        self._members[host] = member = Member(
            host, f"{host}{next(self._numbers)}", now(), has_other_arguments
        )

        async def process():
            with member.scope:
                await self._network.run(host, self._main, member)
            member.exited.set()

        self._nursery.start_soon(process)

    async def _main(self, member):
        case = self.case
        has_lease = any(fault.kind == "lease" and fault.host == member.host for fault in case.faults)
        lease = 2 * case.config.probe_period if has_lease else None
        options = {"seeds": list(case.seeds or case.hosts), "config": case.config, "lease": lease}
        async with (
            gg.open_coordinator(member.name, bind="0.0.0.0:7946", start_alone=True, **options) as coordinator,
            trio.open_nursery() as nursery,
        ):
            await coordinator.join_group(GROUP, create=True)
            for number in range((case.hosted or {}).get(member.host, 0)):
                nursery.start_soon(self._host_member, coordinator, f"{member.name}+{number}")
            for work in case.jobs:
                nursery.start_soon(self._call, member, coordinator, work)
            while has_lease:
                if member.host not in self._affected("lease"):
                    coordinator.renew_lease()
                await trio.sleep(lease / 4)

    async def _host_member(self, coordinator, name):
        async with coordinator.membership(GROUP, member_id=name) as membership:
            await membership.wait_gone()

    async def _call(self, member, coordinator, work, share=None):
        calling_host.set(member.host)
        case, job = self.case, partial(self._job, member, coordinator, work)
        shards, majority = work.shards, work.majority
        if member.has_other_arguments:
            if majority:
                majority = replace(majority, lease=majority.lease - 1)
            elif shards:
                shards += 1
            else:
                majority = gg.Majority(len(case.hosts))
        options = {"key": work.key, "majority": majority, "retry": True, "min_members": work.min_members}
        if shards is None:
            await gg.run_in_one(coordinator, GROUP, job, **options)
        else:
            options |= {"weight": case.weight(member.host), "limit": (case.limits or {}).get(member.host)}
            await gg.run_shards(coordinator, GROUP, shards, job, share=share, **options)

    async def _job(self, member, coordinator, work, shard=0):
        if member.has_crashed:  # a simulated crash lets a task run until it first waits
            await trio.sleep_forever()
        alive = frozenset(node.name for node in coordinator.nodes() if node.status == gg.Status.ALIVE)
        run = Run(member, work, shard, gg.fencing_token(), alive, now())
        self.runs.append(run)
        run.is_doomed = self._break(run)
        self._notify()
        try:
            await self._run_until_broken(run)
            await trio.sleep(0.05)
            raise JobError
        except trio.Cancelled:
            run.cancelled = now()
            self._notify()
            with trio.CancelScope(shield=True):
                await trio.sleep(self.case.cleanup)
            raise
        finally:
            run.ended = now()
            self._notify()

    async def _run_until_broken(self, run):
        await run.broken.wait()

    def _break(self, run):
        is_poisoned = self._affected("poison") and (run.work, run.shard) == (self.case.jobs[0], 0)
        if is_poisoned or run.host in self._affected("raise"):
            run.broken.set()
        return run.broken.is_set()

    # Faults.

    def _disturb(self, nursery):
        for fault in self.case.faults:
            nursery.start_soon(self._repeat, fault)

    def _affected(self, kind):
        return [one.host for one in self.episodes if one.kind == kind and one.ended == inf]

    async def _repeat(self, fault):
        for number in range(fault.times):
            await trio.sleep(fault.up if number else fault.at)
            self.episodes.append(episode := Episode(fault.kind, fault.host, now()))
            await self._inject(fault.kind, fault.host, fault.down)
            episode.ended = now()
            if fault.kind == "isolate":
                self._partition()
        for work in self.case.jobs if fault.host else ():
            self._nursery.start_soon(self._await_share, fault.host, work)

    async def _inject(self, kind, host, seconds):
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

    async def _end(self, host, kind):
        member = self._members[host]
        if kind == "stop":
            member.scope.cancel()
        else:
            self._crash(member, silent=kind == "vanish")
        await member.exited.wait()

    def _crash(self, member, *, silent=False):
        member.has_crashed = True
        self._network.crash(member.host, silent=silent)

    def _partition(self):
        self._network.heal()
        if isolated := self._affected("isolate"):
            self._network.partition(*([host] for host in isolated))
