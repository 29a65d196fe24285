"""Computes the measures of the availability search from the history of a played case."""

from collections.abc import Iterator, Mapping, Sequence
from itertools import pairwise
from math import inf

from sims.harness.runs import overlapping
from sims.jobs.plain import bounds
from sims.jobs.plain.cases import SILENT, Case, Work
from sims.jobs.plain.cluster import Cluster, Episode, JobRun
from sims.jobs.readings import Interval, Reading, longest, without

FROZEN = {"pause", "busy", "block"}
EXITS = {"stop", "crash", "absent"}


def measure(cluster: Cluster) -> Iterator[Reading]:
    """Yield the readings of every measure."""
    case = cluster.case
    yield from _starts(cluster)
    for work in case.jobs:
        yield from check_balance(cluster, work, bounds.formation(case, work), bounds.balance(case, work))
        yield from _poison(cluster, work)
        yield from check_shards(cluster, work, bounds.idle(case, work))
    for host, work, seconds in cluster.regained:
        yield Reading("balance", seconds, bounds.balance(case, work), f"the share of {host} in {work}")


def check_balance(cluster: Cluster, work: Work, formation: float, balance: float) -> Iterator[Reading]:
    """A job is divided within these bounds, after the start and after the faults."""
    yield Reading("formation", cluster.formed.get(work, inf) - cluster.aged, formation, work)
    running = [run for run in cluster.runs if run.work == work and run.ended >= cluster.ended]
    yield Reading("balance", cluster.balanced.get(work, inf) - cluster.calm, balance, f"{work}: {running}")


def check_shards(cluster: Cluster, work: Work, idle: float) -> Iterator[Reading]:
    """Each shard runs once at a time, with growing tokens, and is never idle for longer than `idle`."""
    for shard in range(work.count):
        runs = cluster.runs_of(work, shard)
        yield from _overlaps(cluster, runs)
        yield check_tokens(
            [run for run in runs if work.majority or not _is_disputed(cluster, run)],
            clock_offsets=cluster.case.clock_offsets,
        )
        if not _is_poisoned(cluster.case, work, shard):
            start, end = _longest_gap(cluster, work, runs)
            yield Reading("idle", end - start, idle, f"{work.key!r}/{shard} from {start:.2f}")


def check_tokens(runs: Sequence[JobRun], *, clock_offsets: Mapping[str, float] | None = None) -> Reading:
    """Tokens grow. Only a majority or agreeing clocks order a token that the successor has never seen."""
    wrong = [
        (old, old.token, new, new.token)
        for old, new in pairwise(runs)
        if new.token <= old.token and _is_order_promised(old, new, clock_offsets or {})
    ]
    return Reading("tokens", len(wrong), 0, wrong[:1])


def _is_order_promised(old: JobRun, new: JobRun, clock_offsets: Mapping[str, float]) -> bool:
    """Return whether a majority, a claim or the successor's clock must have put its token above the other."""
    could_meet = new.member.born < old.ended or old.member.name in new.alive
    has_seen_token = new.highest_known_token >= old.token
    # Members pass the counter on, so the older token may stem from the clock that is furthest ahead.
    lag = max([0, *clock_offsets.values()]) - clock_offsets.get(new.host, 0)
    has_clock_caught_up = new.member.born - old.started >= lag
    return bool(new.work.majority) or could_meet or has_seen_token or has_clock_caught_up


def _is_poisoned(case: Case, work: Work, shard: int) -> bool:
    return "poison" in case.kinds and (work, shard) == (case.jobs[0], 0)


def outages(cluster: Cluster, work: Work) -> list[Interval]:
    """Return the intervals in which too few members were healthy to run every shard."""
    times = sorted({time for one in cluster.episodes for time in (one.began, one.ended)})
    intervals = []
    for start, end in pairwise(times):
        active = [one for one in cluster.episodes if one.began <= start < one.ended]
        lacks_votes = bounds.held(cluster.case, work) > 0 and _lacks_majority(cluster.case, active)
        if lacks_votes or not cluster.can_run(work, {one.host for one in active}):
            intervals.append((start, end))
    return intervals


def _lacks_majority(case: Case, active: Sequence[Episode]) -> bool:
    """Return whether at least half of the hosts that have not exited are silent."""
    silent = {one.host for one in active if one.kind in SILENT}
    exited = {one.host for one in active if one.kind in EXITS}
    return len(silent) >= max(1, len(set(case.hosts) - silent - exited))


def _limited_leads(cluster: Cluster, work: Work) -> list[Interval]:
    """Return the intervals in which a caller with other arguments led a job, and had reached its limit.

    It may take the lead only while the others cannot run the job. Callers that then arrive with the right
    arguments must wait for it, and both sides warn.
    """
    runs = [run for run in cluster.runs if run.work == work and run.member.has_other_arguments]
    intervals, gaps = [], outages(cluster, work)
    for member in {run.member.name: run.member for run in runs}.values():
        own = [run for run in runs if run.member is member]
        had_no_rival = any(start < own[0].started and member.born < end for start, end in gaps)
        if not had_no_rival:
            continue
        for start, end in pairwise(sorted({time for run in own for time in (run.started, run.ended)})):
            running = sum(run.started <= start < run.ended for run in own)
            if cluster.case.limit(member.host, work) == running < work.count:
                intervals.append((start, end))
    return intervals


def _longest_gap(cluster: Cluster, work: Work, runs: Sequence[JobRun]) -> Interval:
    """A run on a frozen or isolated member counts only until the others must have noticed the fault."""
    case, covered = cluster.case, [*outages(cluster, work), *_limited_leads(cluster, work)]
    for run in runs:
        episodes = cluster.episodes_of(run.host, SILENT | FROZEN)
        overdue = [(one.began + bounds.unnoticed(case, one.kind), one.ended) for one in episodes]
        covered += [] if run.is_doomed else without(run.started, run.ended, overdue)
    # A member that becomes busy in the middle of a handover may hold the claim, which nobody can take.
    gaps = without(cluster.began, cluster.ended, covered)
    for one in cluster.episodes:
        if one.kind == "busy" and any(start <= one.began < end for start, end in gaps):
            covered.append((one.began, min(one.ended, one.began + bounds.unnoticed(case, "busy"))))
    gaps = without(cluster.began, cluster.ended, covered)
    return max(gaps, key=lambda gap: gap[1] - gap[0], default=(0, 0))


def _overlaps(cluster: Cluster, runs: Sequence[JobRun]) -> Iterator[Reading]:
    yield Reading("overlap", 0, 0)
    for old, new in overlapping(runs):
        if not _may_overlap(cluster, old, new):
            yield Reading("overlap", 1, 0, (old, new))
        # A successor with a fault of its own may be unknown to the older run, or be cut off itself.
        if all(fault.host != new.host for fault in cluster.case.faults):
            yield _check_stale(cluster, old, new)


def _check_stale(cluster: Cluster, old: JobRun, new: JobRun) -> Reading:
    """The older run ends soon after its member is back.

    Either run may end after an even split, or if the successor gives up the shard before they meet: in a
    drain, or for balance during a partition. Claims show only what runs now, so the members then have no
    conflict to see. The next owner is checked in turn. A paused member ends its runs without a conflict.
    """
    away = cluster.episodes_of(old.host, SILENT | FROZEN)
    causes = [one for one in away if one.began <= new.started]
    was_even_split = bool(causes) and causes[-1].is_even_split
    absences = cluster.episodes_of(new.host, {"absent"})
    has_drained = any(one.began <= new.ended and one.ended == inf for one in absences)
    # Without a majority or a fault of its own, a member with enough callers cancels a run only to move it.
    was_cut_off = bool(causes) and causes[-1].kind == "isolate"
    has_moved = was_cut_off and new.had_enough_callers and not new.work.majority
    gave_up_unaware = (has_drained or has_moved) and not new.knew_of_overlap
    resolved = min(old.ended, new.ended) if was_even_split or gave_up_unaware else old.ended
    lasted = longest(without(new.started, resolved, [(one.began, one.ended) for one in away]))
    survived = resolved >= cluster.ended
    return Reading("stale", inf if survived else lasted, bounds.reunion(cluster.case), (old, new))


def _may_overlap(cluster: Cluster, old: JobRun, new: JobRun) -> bool:
    case = cluster.case
    if majority := old.work.majority:
        episodes = cluster.episodes_of(old.host, FROZEN)
        paused = sum(max(0, min(one.ended, old.ended) - max(one.began, old.started)) for one in episodes)
        return case.cleanup + paused > majority.cleanup
    if any(
        one.began <= new.started and old.started <= one.ended
        for one in cluster.episodes_of(old.host, {"lease"})
    ):
        return True
    missed_old = old.member.name not in new.alive
    missed_new = new.member.born <= old.started and new.member.name not in old.alive
    if case.doubt_timeout == 0:
        is_excepted = bool(case.kinds & SILENT)
    else:
        is_excepted = _was_frozen(cluster, old, new) or _ended_tie(cluster, old, new)
    return is_excepted and (missed_old or missed_new)


def _was_frozen(cluster: Cluster, old: JobRun, new: JobRun) -> bool:
    """Return whether an owner could not act when its lease ended, `drain_timeout` before the newer run."""
    config = cluster.case.config
    since = new.started - config.drain_timeout - bounds.GRACE_PERIODS * config.probe_period
    episodes = (one for run in (old, new) for one in cluster.episodes_of(run.host, FROZEN))
    return any(one.began <= new.started and since <= one.ended for one in episodes)


def _ended_tie(cluster: Cluster, old: JobRun, new: JobRun) -> bool:
    """Return whether a new host gave one side of an even split a majority, while the other kept its runs."""
    splits = [one for one in cluster.episodes if one.is_even_split and one.began <= new.started]
    arrivals = [one.ended for one in cluster.episodes if one.kind in EXITS]
    return any(
        old.started < split.ended and split.began <= time <= split.ended
        for split in splits
        for time in arrivals
    )


def _is_disputed(cluster: Cluster, run: JobRun) -> bool:
    """Return whether a run began while members may have suspected each other."""
    silent = (one for one in cluster.episodes if one.kind in SILENT)
    return any(one.began <= run.started <= one.ended + bounds.reunion(cluster.case) for one in silent)


def _starts(cluster: Cluster) -> Iterator[Reading]:
    case = cluster.case
    # An isolated member takes every shard of a plain job, which moves nothing on the connected side.
    runs = [
        run
        for run in cluster.runs
        if cluster.began < run.started < cluster.ended
        and not _is_poisoned(case, run.work, run.shard)
        and not any(
            one.began <= run.started <= one.ended for one in cluster.episodes_of(run.host, {"isolate"})
        )
    ]
    most = sum(bounds.starts(case, work, len(outages(cluster, work))) for work in case.jobs)
    yield Reading("starts", len(runs), most, runs[-1:])
    # Balance is final unless a suspicion is still under way, or a member passes on one of several jobs.
    is_final = len(case.jobs) == 1 and not case.kinds & (SILENT | {"lease", "block"})
    # A lease can outlast the restart of a majority, and then expires before the new callers may vote.
    restarted = {fault.host for fault in case.faults if fault.kind in {"stop", "crash", "arguments"}}
    is_final &= all(cluster.can_run(work, restarted) for work in case.jobs if work.majority)
    deadline = cluster.calm + max(bounds.balance(case, work) for work in case.jobs)
    settled = min(deadline, cluster.first_balanced if is_final else inf)
    late = [run for run in cluster.runs if settled < run.started < cluster.ended]
    yield Reading("late starts", len(late), 0, late[:1])


def _poison(cluster: Cluster, work: Work) -> Iterator[Reading]:
    case = cluster.case
    if case.kinds != {"poison"}:
        return
    runs = [run for run in cluster.runs if run.work == work]
    poisoned = [run for run in runs if _is_poisoned(case, work, run.shard)]
    cancelled = [run for run in runs if cluster.began < run.cancelled < cluster.ended and run not in poisoned]
    yield Reading("collateral", len(cancelled), bounds.collateral(case), cancelled[:3])
    most = sum(bounds.retries(case, fault) for fault in case.faults)
    yield Reading("retries", sum(run.started > cluster.began for run in poisoned), most, poisoned[-1:])
