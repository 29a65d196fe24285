"""Computes the measures of the fleet search from the history of a played case."""

from collections.abc import Collection, Iterator, Sequence
from itertools import pairwise
from math import inf

import gossipgroups as gg
from sims.ageing.past import VISITOR_PREFIX
from sims.harness.runs import overlapping
from sims.jobs.fleet import bounds
from sims.jobs.fleet.cases import JOIN_TIMEOUT, SEEDS
from sims.jobs.fleet.cluster import Fleet, Pod
from sims.jobs.plain.bounds import handover, promise
from sims.jobs.plain.cases import GROUP
from sims.jobs.plain.cluster import Episode, JobRun, Member
from sims.jobs.plain.measures import check_tokens
from sims.jobs.readings import Interval, Reading, longest, total, without


def measure(fleet: Fleet) -> Iterator[Reading]:
    """Yield the readings of every measure."""
    if fleet.case.stuck:
        yield from _beside_stuck_host(fleet)
        return
    if fleet.case.alias:
        yield from _starts_through_aliases(fleet)
    if fleet.case.removes_key_early:
        yield from (*_unreported_overlaps(fleet), *_balance(fleet))
        return
    for check in _ghosts, _splits, _false_leaves, _starts, _balance, _failed_starts:
        yield from check(fleet)
    for shard in range(fleet.case.work.count):
        runs = fleet.runs_of(fleet.case.work, shard)
        yield from (*_overlaps(fleet, runs), *_idle(fleet, shard, runs))
        if fleet.case.work.majority:
            yield check_tokens(runs)


def _beside_stuck_host(fleet: Fleet) -> Iterator[Reading]:
    """The stuck host is lost in the end, and runs its shards on. The others stay together, and all start."""
    for check in _splits, _false_leaves, _failed_starts, _balance:
        yield from check(fleet)
    for shard in range(fleet.case.work.count):
        runs = fleet.runs_of(fleet.case.work, shard)
        yield from _overlaps(fleet, [run for run in runs if not fleet.pods[run.member.name].is_stuck])


def _starts_through_aliases(fleet: Fleet) -> Iterator[Reading]:
    """Each start returns with the whole state, and no node takes another for a clone.

    A datagram that is still on its way through an alias when a meeting ends is dropped like a clone's. That
    happens in few starts, whereas a node that is taken for a clone loses a datagram every second or so.
    """
    started = [pod for pod in fleet.pods.values() if pod.started < inf]
    partial = [pod for pod in started if pod.missing_groups]
    yield Reading("partial starts", len(partial), 0, partial)
    drops = {pod: pod.coordinator.stats()["refused"].get("elsewhere", 0) for pod in started}
    yield Reading("elsewhere", sum(drops.values()), len(started), drops)


def _away(*pods: Member, kinds: Collection[str] = ("sleep", "suspend", "offline")) -> list[Interval]:
    return [(one.began, one.ended) for pod in pods for one in pod.absences if one.kind in kinds]


def _frozen(pod: Member) -> list[Interval]:
    return _away(pod, kinds=("sleep", "suspend"))


def _workers(fleet: Fleet) -> list[Pod]:
    return [pod for pod in fleet.pods.values() if pod.host not in SEEDS]


def _has_been_absent(pod: Pod, time: float) -> bool:
    return any(absence.began <= time for absence in pod.absences)


def _ghosts(fleet: Fleet) -> Iterator[Reading]:
    """An observer's sleep does not age a ghost, because it reads on waking what arrived in the meantime."""
    seen = [
        (time, pod, event.name if isinstance(event, gg.NodeJoined) else event.member_id, "got a join of")
        for time, pod, event in fleet.events
        if isinstance(event, gg.NodeJoined | gg.MemberJoinedGroup)
    ]
    # A machine that was absent needs time to find its own members gone.
    for time, pod, members in fleet.rosters:
        seen += [
            (time, pod, name, "shared a job with") for name in members if not _has_been_absent(pod, time)
        ]
    for time, pod, name, verb in seen:
        ended = fleet.aged if name.startswith(VISITOR_PREFIX) else fleet.pods[name].ended
        age = total(without(ended, time, _frozen(pod)))
        yield Reading("ghosts", age, bounds.ghost(fleet.case), f"{pod} {verb} {name} at {time:.2f}")


def _seeded(fleet: Fleet, began: float, ended: float) -> float:
    """Return the longest part of an interval in which one seed was present, running and published."""
    seeds = [pod for pod in fleet.pods.values() if fleet.case.name_of(pod.host) and not pod.is_stuck]
    parts = (
        without(max(began, pod.published, pod.started), min(ended, pod.stopping), _away(pod)) for pod in seeds
    )
    return max(map(longest, parts), default=0)


def _finds_seed_on_waking(fleet: Fleet, absence: Episode) -> bool:
    """After a long sleep, a node looks the names up at once. That helps if the caches are current."""
    case = fleet.case
    began, ended = absence.ended - case.dns_lag, absence.ended + bounds.lookup(case)
    is_long = absence.ended - absence.began > case.config.convergence_deadline + case.config.probe_period
    return absence.kind != "offline" and is_long and _seeded(fleet, began, ended) == ended - began


def _notice(fleet: Fleet, split: Episode) -> float:
    """Return how long the nodes of a split may take to find that their seeds are gone."""
    case, pods = fleet.case, fleet.pods.values()
    times = [bounds.suspicion(case) for pod in pods if pod.end == "vanish" and pod.stopping <= split.ended]
    for absence in (one for pod in pods for one in pod.absences if one.ended <= split.ended):
        if _finds_seed_on_waking(fleet, absence):
            continue
        probing_since = absence.began if absence.kind == "offline" else absence.ended
        times.append(probing_since + bounds.lone_suspicion(case) - split.began)
    return min(max([0, *times]), bounds.REFRESH)


def _splits(fleet: Fleet) -> Iterator[Reading]:
    yield Reading("split", 0, 0)
    for one in fleet.splits:
        if one.began < fleet.ended:
            seconds = inf if one.ended > fleet.ended else _seeded(fleet, one.began, one.ended)
            bound = bounds.split(fleet.case, _notice(fleet, one))
            yield Reading("split", seconds, bound, f"{one.host} from {one.began:.2f}")


def _false_leaves(fleet: Fleet) -> Iterator[Reading]:
    """No process is reported as gone while it runs, unless it or the observer has been absent."""
    false = []
    for time, pod, event in fleet.events:
        if isinstance(event, gg.MemberLeftGroup) and event.group_id == GROUP:
            name = event.member_id
        elif isinstance(event, gg.NodeFailed | gg.NodeLeft):
            name = event.name
        else:
            continue
        if name.startswith(VISITOR_PREFIX):
            continue
        gone = fleet.pods[name]
        if pod.is_stuck or gone.is_stuck:
            continue
        if time < min(gone.stopping, fleet.ended) and not any(
            _has_been_absent(one, time) for one in (pod, gone)
        ):
            false.append((time, pod, event))
    yield Reading("false leaves", len(false), 0, false[:1])


def _failed_starts(fleet: Fleet) -> Iterator[Reading]:
    """A start may time out if the pod was absent, or no seed stayed for long enough to outlast the caches."""
    enough = fleet.case.dns_lag + bounds.lookup(fleet.case)
    failed = [
        (attempt, pod)
        for attempt, pod in fleet.failed_starts
        if attempt.ended < attempt.began + JOIN_TIMEOUT - 1e-6
        or (
            _seeded(fleet, attempt.began, attempt.ended) > enough and not _has_been_absent(pod, attempt.ended)
        )
    ]
    yield Reading("failed starts", len(failed), 0, failed)


def _overlaps(fleet: Fleet, runs: Sequence[JobRun]) -> Iterator[Reading]:
    case = fleet.case
    yield Reading("overlap", 0, 0)
    for old, new in overlapping(runs):
        if not _may_overlap(fleet, old, new):
            yield Reading("overlap", 1, 0, (old, new))
        # Once the two sides have met, one of the runs must end.
        apart = _away(old.member, new.member) + [(one.began, one.ended) for one in fleet.splits]
        lasted = longest(without(new.started, min(old.ended, new.ended), apart))
        yield Reading("stale", lasted, handover(case) + case.cleanup, (old, new))


def _unreported_overlaps(fleet: Fleet) -> Iterator[Reading]:
    """A key that is removed too early may split the cluster, but some node must name the cause."""
    work = fleet.case.work
    pairs = [pair for shard in range(work.count) for pair in overlapping(fleet.runs_of(work, shard))]
    causes = ("removed key", "cannot decrypt", "unknown key")
    is_reported = any(cause in warning for warning in fleet.warnings for cause in causes)
    yield Reading("overlap", 0 if is_reported and not work.majority else len(pairs), 0, pairs[:1])


def _may_overlap(fleet: Fleet, old: JobRun, new: JobRun) -> bool:
    case = fleet.case
    if case.work.majority:  # a frozen owner cannot notice that its lease has ended
        return any(old.started < end and start < new.started for start, end in _frozen(old.member))
    have_met = old.member.name in new.alive and new.member.name in old.alive
    if new.started < fleet.began and case.layout == "dedicated" and case.dns_lag:
        return not have_met  # in the first start, a cache may still hold that the other seed does not exist
    # Without a seed, a new machine may start while it is cut off from every worker.
    was_frozen = any(start <= new.started for run in (old, new) for start, _ in _frozen(run.member))
    return (was_frozen or not case.keeps_a_seed) and not have_met


def _outages(fleet: Fleet) -> list[Interval]:
    """Return the intervals in which too few voters were present, or too new to vote."""
    work = fleet.case.work
    if work.majority is None:
        return []
    voting = [
        part
        for pod in _workers(fleet)
        for part in without(pod.started + promise(work), pod.stopping, _away(pod))
    ]
    times = sorted({0, *(time for part in voting for time in part)})
    return [
        (start, end)
        for start, end in pairwise(times)
        if sum(began <= start < ended for began, ended in voting) <= work.majority.of // 2
    ]


def _idle(fleet: Fleet, shard: int, runs: Sequence[JobRun]) -> Iterator[Reading]:
    """A run counts only while its machine is present."""
    case, pods = fleet.case, fleet.pods.values()
    covered = [part for run in runs for part in without(run.started, run.ended, _away(run.member))]
    changes = [
        time
        for pod in _workers(fleet)
        for time in (pod.started, pod.stopping, *(time for away in _away(pod) for time in away))
    ]
    losses = [pod.stopping for pod in pods if pod.end == "vanish"] + [start for start, _ in _away(*pods)]
    for start, end in without(fleet.began, fleet.ended, covered + _outages(fleet)):
        changed = sum(start - handover(case) - promise(case.work) <= time < end for time in changes)
        lost = sum(start - bounds.detection(case, 2) - bounds.doubt(case) <= time < end for time in losses)
        bound = bounds.idle(case, changed, lost)
        yield Reading("idle", end - start, bound, f"shard {shard} from {start:.2f}")


def _starts(fleet: Fleet) -> Iterator[Reading]:
    case, workers = fleet.case, _workers(fleet)
    # An offline member takes every shard of a plain job, which moves nothing on the connected side.
    runs = [
        run
        for run in fleet.runs
        if fleet.began < run.started < fleet.ended
        and not any(start <= run.started <= end for start, end in _away(run.member))
    ]
    rounds = sum(bool(pod.end) + len(pod.absences) for pod in workers)
    # Each side of a split runs every shard, and so may all again after an outage.
    splits = [one for one in fleet.splits if one.ended - one.began > 1 and one.ended > fleet.began]
    restarts = len(splits) + sum(start > fleet.began for start, _ in _outages(fleet))
    yield Reading(
        "starts", len(runs), bounds.starts(case, rounds) + 2 * restarts * case.work.count, runs[-1:]
    )


def _balance(fleet: Fleet) -> Iterator[Reading]:
    case = fleet.case
    whole = max([fleet.calm, *(one.ended for one in fleet.splits if one.ended <= fleet.ended)])
    running = [run for run in fleet.runs if run.ended >= fleet.ended]
    seconds = max(0, fleet.balanced.get(case.work, inf) - whole)
    yield Reading("balance", seconds, bounds.balance(case, case.work), running)
