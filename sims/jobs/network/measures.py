"""Computes the measures of the search for network faults from the history of a played case."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from math import inf

from sims.harness.runs import overlapping
from sims.jobs.network import bounds
from sims.jobs.network.cluster import NetworkCluster
from sims.jobs.network.exceptions import excuse
from sims.jobs.plain.bounds import formation
from sims.jobs.plain.cases import Work
from sims.jobs.plain.cluster import JobRun
from sims.jobs.readings import Reading, without


def measure(cluster: NetworkCluster) -> Iterator[Reading]:
    """Yield the readings of every measure."""
    case = cluster.case
    # A cleanup can take all of `drain_timeout`, so a successor that starts any earlier causes an overlap.
    unexcused = [pair for pair in _overlaps(cluster) if excuse(cluster, *pair) is None]
    yield Reading("overlap", len(unexcused), 0, unexcused[:1])
    for work in case.jobs:
        yield Reading("formation", cluster.formed.get(work, inf), formation(case, work) + case.cleanup, work)
        if cluster.taken_over:
            yield Reading("takeover", cluster.taken_over[work], bounds.recovery(case, work), work)
        yield Reading("recovery", cluster.recovered[work], bounds.recovery(case, work), work)
        if case.promise:
            yield from _idle(cluster, work)


def count_excuses(cluster: NetworkCluster) -> Counter[str]:
    """Count a case once for each exception that it needs, which shows how much the search leaves unjudged."""
    return Counter({excuse(cluster, *pair) or "none" for pair in _overlaps(cluster)} - {"none"})


def _overlaps(cluster: NetworkCluster) -> Iterator[tuple[JobRun, JobRun]]:
    for work in cluster.case.jobs:
        for shard in range(work.count):
            yield from overlapping(cluster.runs_of(work, shard))


def _idle(cluster: NetworkCluster, work: Work) -> Iterator[Reading]:
    """A run on a host that is cut off counts only until the cut."""
    case, cut_at = cluster.case, cluster.links.first_cut
    for shard in range(work.count):
        runs = cluster.runs_of(work, shard)
        covered = [
            (run.started, min(run.ended, cut_at) if run.host in case.lost else run.ended) for run in runs
        ]
        gaps = without(cluster.began, cluster.calm, covered)
        start, end = max(gaps, key=lambda gap: gap[1] - gap[0], default=(0, 0))
        detail = f"{work.key!r}/{shard} from {start:.2f}"
        yield Reading(f"idle ({case.promise})", end - start, bounds.idle(case, work), detail)
