"""Computes the measures of the availability search for a case with a `Share`."""

from collections.abc import Iterator, Sequence
from math import inf

from sims.jobs.plain.cases import Work
from sims.jobs.plain.cluster import JobRun
from sims.jobs.plain.measures import FROZEN, check_balance, check_shards, outages
from sims.jobs.readings import Reading, total, without
from sims.jobs.share import bounds
from sims.jobs.share.cluster import ShareCluster

ROUNDING = 1e-6
"""Seconds by which two sums for the same instant may differ."""


def measure(cluster: ShareCluster) -> Iterator[Reading]:
    """Yield the readings of every measure."""
    case = cluster.case
    yield from _progress(cluster)
    for work in case.jobs:
        yield from check_balance(cluster, work, bounds.formation(case, work), bounds.balance(case, work))
        yield from check_shards(cluster, work, bounds.idle(case, work))
        if not (case.faults or outages(cluster, work)):
            runs = [run for run in cluster.runs if run.work == work]
            yield from (*_moves(cluster, runs), *_waits(cluster, runs), *_early_ready(cluster, work, runs))


def _progress(cluster: ShareCluster) -> Iterator[Reading]:
    case = cluster.case
    for member in cluster.present:
        yield Reading(
            "ready", cluster.ready.get(member, inf) - cluster.calm, bounds.settled(case), member.name
        )
    for drain in case.drains:
        frozen = [(one.began, one.ended) for one in cluster.episodes_of(drain.host, FROZEN)]
        for call in cluster.calls:
            if call.host == drain.host:
                parts = without(max(call.began, cluster.began + drain.at), call.ended, frozen)
                yield Reading("drain", total(parts), bounds.drained(case, drain), drain)


def _moves(cluster: ShareCluster, runs: Sequence[JobRun]) -> Iterator[Reading]:
    """Count the shards that are down at each cancellation, unless a deadline forced them to move."""
    case = cluster.case
    deadlines = {drain.host: cluster.began + drain.at + bounds.deadline(drain) for drain in case.drains}
    for time in sorted({run.cancelled for run in runs}) if case.max_moves else ():
        if cluster.began <= time < cluster.ended:
            latest = {run.shard: run for run in runs if run.loaded <= time}
            down = [run for run in latest.values() if time >= run.cancelled < deadlines.get(run.host, inf)]
            yield Reading("moves", len(down), bounds.moves(case), f"at {time:.2f}: {down}")


def _waits(cluster: ShareCluster, runs: Sequence[JobRun]) -> Iterator[Reading]:
    """A drain keeps its shards until a replacement has started or its wait is over, and then moves them."""
    case = cluster.case
    arrivals = [drain.at + drain.delay if drain.replacement else inf for drain in case.drains]
    waits = [drain.at + min(drain.wait, bounds.deadline(drain)) for drain in case.drains]
    for drain, wait in zip(case.drains, waits, strict=True):
        times = [run.cancelled - cluster.began for run in runs if run.host == drain.host]
        # A cancellation that was decided just before the drain may still be on its way.
        early = [
            t for t in times if drain.at + case.config.gossip_interval < t < min(wait, *arrivals) - ROUNDING
        ]
        yield Reading("early moves", len(early), 0, drain)
        due = min(max(waits), max(arrivals))  # it may have to queue behind the other drains
        yield Reading("late moves", max(times, default=due) - due, bounds.settled(case), drain)


def _early_ready(cluster: ShareCluster, work: Work, runs: Sequence[JobRun]) -> Iterator[Reading]:
    """A replacement whose share cannot be empty has loaded a shard before it is ready."""
    case = cluster.case
    weights = sum(map(case.weight, case.hosts)) + sum(change.weight or 0 for change in case.reweighs)
    for member, time in cluster.ready.items():
        if member.host in case.replacements and work.count >= weights:
            has_loaded = any(run.member is member and run.loaded <= time for run in runs)
            yield Reading("early ready", int(not has_loaded), 0, member.name)
