"""Plays a case in which every member has a `Share`, and records the loads, drains and readiness."""

from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from math import inf
from typing import Any

import trio
from trio import current_time as now

import gossipgroups as gg
from sims.jobs.plain.bounds import promise
from sims.jobs.plain.cases import Case, Work
from sims.jobs.plain.cluster import Cluster, Episode, JobRun, Member
from sims.jobs.share import bounds
from sims.jobs.share.cases import Drain, Reweigh, ShareCase


class ShareCluster(Cluster):
    """Has an "absent" episode for a host once its drain begins, and for a replacement until it votes."""

    case: ShareCase

    def __init__(self, case: ShareCase) -> None:
        super().__init__(case)
        self.ready: dict[Member, float] = {}
        """When each member was first ready."""
        self.calls: list[Episode] = []
        """An episode for each call of `run_shards`."""
        self._absent = case.replacements
        self._shares: dict[Member, gg.Share] = {}
        self._weights: dict[str, int | None] = {}
        self._returns: Counter[Member] = Counter()

    @property
    def present(self) -> list[Member]:
        """The latest member of each host that has not drained."""
        return [member for host, member in self._members.items() if host not in self._absent]

    # Observation.

    def _is_balanced(self, case: Case, work: Work) -> bool:
        weights = {one.host: self._weights.get(one.host) or case.weight(one.host) for one in self.present}
        is_loaded = all(run.loaded < inf and run.host in weights for run in self._running(work))
        return is_loaded and super()._is_balanced(
            replace(case, hosts="".join(weights), weights=weights), work
        )

    async def _settle(self, bound: Callable[[Any, Work], float], watch: float) -> dict[Work, float]:
        if self.began == inf:
            return await super()._settle(bounds.formation, watch)
        since = await super()._settle(bounds.balance, watch)
        with trio.move_on_at(self.calm + bounds.settled(self.case)):
            while any(member not in self.ready for member in self.present):
                await trio.sleep(bounds.READINESS_PERIOD)
        return since

    async def _await_share(self, host: str, work: Work) -> None:
        """Measure nothing, because a member's share changes with each drain and weight."""

    async def _probe(self, member: Member) -> None:
        while not member.exited.is_set():
            if self._shares[member].is_ready:
                self.ready[member] = now()
                return
            await trio.sleep(bounds.READINESS_PERIOD)

    # The application.

    def _start(self, host: str, **options: bool) -> None:
        if host not in self._absent:
            super()._start(host, **options)
            member = self._members[host]
            self._shares[member] = share = gg.Share(needs_state=True, max_moves=self.case.max_moves)
            share.set_weight(self._weights.get(host))
            self._nursery.start_soon(self._probe, member)

    async def _call(self, member: Member, work: Work, share: gg.Share | None = None) -> None:
        self.calls.append(call := Episode("call", member.host, now()))
        try:
            await super()._call(member, work, self._shares[member])
        finally:
            call.ended = now()
        self._returns[member] += 1
        if self._returns[member] == len(self.case.jobs):
            member.scope.cancel()

    async def _run_until_broken(self, run: JobRun) -> None:
        with trio.move_on_after(self.case.load):
            await run.broken.wait()
        if not run.broken.is_set():
            gg.share_state(None)
            run.loaded = now()
            self._notify()
            await run.broken.wait()

    # Changes.

    def _disturb(self, nursery: trio.Nursery) -> None:
        super()._disturb(nursery)
        for change in self.case.reweighs:
            nursery.start_soon(self._reweigh, change)
        for drain in self.case.drains:
            nursery.start_soon(self._drain, drain)
            if drain.replacement:
                nursery.start_soon(self._replace, drain)

    async def _inject(self, kind: str, host: str, seconds: float) -> None:
        if not (host in self._absent and self._members[host].exited.is_set()):
            await super()._inject(kind, host, seconds)

    def _crash(self, member: Member, **options: bool) -> None:
        if not member.exited.is_set():
            super()._crash(member, **options)

    async def _reweigh(self, change: Reweigh) -> None:
        await trio.sleep(change.at)
        self._weights[change.host] = change.weight
        self._shares[self._members[change.host]].set_weight(change.weight)

    async def _drain(self, drain: Drain) -> None:
        await trio.sleep(drain.at)
        case, member = self.case, self._members[drain.host]
        self._absent.add(drain.host)
        self.episodes.append(Episode("absent", drain.host, now()))
        self._shares[member].drain(drain.wait, deadline=drain.deadline)
        faults = sum(fault.duration for fault in case.faults)
        with trio.move_on_after(bounds.drained(case, drain) + faults + 1):
            await member.exited.wait()

    async def _replace(self, drain: Drain) -> None:
        starts_at = now() + drain.at + drain.delay
        votes_at = starts_at + max(map(promise, self.case.jobs))
        self.episodes.append(Episode("absent", drain.replacement, now(), votes_at))
        await trio.sleep_until(starts_at)
        self._absent.remove(drain.replacement)
        self._start(drain.replacement)
