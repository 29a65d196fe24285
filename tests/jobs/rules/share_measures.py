"""Computes the measures of the availability search for a case with a `Share`."""

from __future__ import annotations

from math import inf

from tests.jobs.rules import share_bounds as bounds
from tests.jobs.rules.availability_measures import (
    FROZEN,
    Reading,
    _episodes,
    _idle,
    _is_poisoned,
    _outages,
    _overlaps,
    _tokens,
    _without,
)

ROUNDING = 1e-6
"""Seconds by which two sums for the same instant may differ."""


def measure(cluster):
    """Return the worst reading of each measure."""
    case = cluster.case
    readings = [Reading("errors", len(cluster.errors), 0, cluster.errors[:1]), *_progress(cluster)]
    for work in case.jobs:
        for shard in range(work.count):
            runs = [r for r in cluster.runs if (r.work, r.shard) == (work, shard) and r.began < cluster.ended]
            readings += [*_overlaps(cluster, runs), *_tokens(cluster, work, runs)]
            if not _is_poisoned(case, work, shard):
                readings.append(_idle(cluster, work, shard, runs)._replace(bound=bounds.idle(case, work)))
        if not (case.faults or _outages(cluster, work)):
            runs = [run for run in cluster.runs if run.work == work]
            readings += [*_moves(cluster, runs), *_waits(cluster, runs), *_early_ready(cluster, work, runs)]
    return {reading.measure: reading for reading in sorted(readings, key=lambda reading: reading.ratio)}


def _progress(cluster):
    case = cluster.case
    for work in case.jobs:
        yield Reading("formation", cluster.formed.get(work, inf), bounds.formation(case, work), work)
        running = [run for run in cluster.runs if run.work == work and run.ended >= cluster.ended]
        seconds = cluster.balanced.get(work, inf) - cluster.calm
        yield Reading("balance", seconds, bounds.balance(case, work), f"{work}: {running}")
    for member in cluster.present:
        yield Reading(
            "ready", cluster.ready.get(member, inf) - cluster.calm, bounds.settled(case), member.name
        )
    for drain in case.drains:
        frozen = [(one.began, one.ended) for one in _episodes(cluster, drain.host, FROZEN)]
        for call in cluster.calls:
            if call.host == drain.host:
                parts = _without(max(call.began, cluster.began + drain.at), call.ended, frozen)
                yield Reading(
                    "drain", sum(end - start for start, end in parts), bounds.drained(case, drain), drain
                )


def _moves(cluster, runs):
    """Count the shards that are down at each cancellation, unless a deadline forced them to move."""
    case = cluster.case
    deadlines = {drain.host: cluster.began + drain.at + bounds.deadline(drain) for drain in case.drains}
    for time in sorted({run.cancelled for run in runs}) if case.max_moves else ():
        if cluster.began <= time < cluster.ended:
            latest = {run.shard: run for run in runs if cluster.loaded.get(run, inf) <= time}
            down = [run for run in latest.values() if time >= run.cancelled < deadlines.get(run.host, inf)]
            yield Reading("moves", len(down), bounds.moves(case), f"at {time:.2f}: {down}")


def _waits(cluster, runs):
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


def _early_ready(cluster, work, runs):
    """A replacement whose share cannot be empty has loaded a shard before it is ready."""
    case = cluster.case
    weights = sum(map(case.weight, case.hosts)) + sum(change.weight or 0 for change in case.reweighs)
    for member, time in cluster.ready.items():
        if member.host in case.replacements and work.count >= weights:
            has_loaded = any(run.member is member and cluster.loaded.get(run, inf) <= time for run in runs)
            yield Reading("early ready", int(not has_loaded), 0, member.name)
