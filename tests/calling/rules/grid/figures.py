"""Measures a policy in a row, and judges the library's rules against the references.

- failed: % of sound requests that failed. Those sent while all members were down do not count.
- p99: seconds until the first data, for the sound requests that succeeded.
- skew: the busiest member's calls over the mean, in the worst tenth of the run. Faulty members are left out,
  unless all were down.
- missed: % of calls that did not go to their key's owner, although it was healthy.
- back: seconds from a recovery until each recovered member has at least half of its share.
- false, silent: warnings about healthy members, and faulty members that nobody warned about, for each run.
"""

from collections import Counter
from dataclasses import replace
from statistics import fmean

from tests.calling.rules.grid.ours import Ours
from tests.calling.rules.grid.references import REFERENCES, owner_of
from tests.calling.rules.grid.world import World

MIN_CALLS = 2000
"""A row is repeated with other seeds until it has this many calls."""
SEED_COUNTS = (1, 12, 100)
"""A new shortfall counts if the means have it with each of these numbers of seeds.

False warnings come in bursts: their standard deviation can exceed their limit, which 12 seeds cannot resolve.
"""
KNOWN_SHORTFALLS = {
    # The choice ignores latency, which varies widely between an agent's requests.
    "slower": ("p99",),
    # So the member also holds many slow streams at its recovery, and gets few new ones until they end.
    "slower streams": ("p99", "back"),
    # This is the price of trusting a stream's first data.
    "breaks-in-body streams": ("failed",),
    # Each caller sees only a few failures of each member.
    "all-down large": ("silent",),
    # The one healthy member is overloaded.
    "most-down keys": ("failed",),
}


def figures_of(world):
    def counts(call):
        return world.healthy or not world.fault_begins <= call.started_at < world.fault_ends

    calls = list(filter(counts, world.calls))
    sound = [call for call in calls if call.kind == "sound"]
    waits = sorted(call.first_data_at - call.started_at for call in sound if call.outcome == "done")
    false, silent = _judge_warnings(world)
    return {
        "failed": 100 * (1 - len(waits) / len(sound)),
        "p99": waits[int(0.99 * len(waits))],
        "skew": _skew(world, calls),
        "missed": 100 * sum(_has_missed_its_owner(world, call) for call in calls) / len(calls),
        "back": max((_time_to_return(world, name) for name in world.faulty), default=0.0),
        "false": false,
        "silent": silent,
    }


def _has_missed_its_owner(world, call):
    if call.key is None:
        return False
    owner = owner_of(world.names, call.key)
    return call.tried[0] != owner and not world.is_faulty(owner, call.started_at)


def _judge_warnings(world):
    """Count the false and missing warnings. An overloaded member may be reported; a slow one need not."""
    latest = world.fault_ends + world.traffic.timeout + 3 * world.traffic.work
    true = [
        name for time, name in world.warnings if name in world.faulty and world.fault_begins <= time < latest
    ]
    is_overload = world.situation.overload or 0 < len(world.healthy) < len(world.faulty)
    false = 0 if is_overload else len(world.warnings) - len(true)
    if world.situation.fault == "slower":
        return false, 0
    if not world.healthy:
        return false, 0 if true else 1
    return false, len(set(world.faulty) - set(true))


def _skew(world, calls):
    size, ratios = 10 * len(world.names), []
    for start in range(0, len(calls) - size, size):
        window = calls[start : start + size]
        are_all_alike = window[-1].started_at < world.fault_begins or not world.healthy
        counts = Counter(call.member for call in window)
        shares = [counts[name] for name in (world.names if are_all_alike else world.healthy)]
        ratios.append(max(shares) / max(1, fmean(shares)))
    return sorted(ratios)[int(0.9 * len(ratios))]


def _time_to_return(world, name):
    later = [call for call in world.calls if call.started_at >= world.fault_ends]
    places = [place for place, call in enumerate(later) if call.member == name]
    for first, fifth in zip(places, places[4:], strict=False):
        if fifth - first <= 8 * len(world.names):
            return later[first].started_at - world.fault_ends
    return world.traffic.seconds - world.fault_ends


def measure(policy, row, seed):
    """Return the means of the figures."""
    traffic, situation = row.traffic, row.situation
    if situation.overload:  # or it would have far more calls than the other rows
        traffic = replace(traffic, seconds=traffic.seconds * max(traffic.load / situation.overload, 0.02))
    runs, calls = [], 0
    while calls < MIN_CALLS:
        world = World(traffic, situation, f"{seed} {row} {len(runs)}")
        world.play(policy)
        runs.append(figures_of(world))
        calls += len(world.calls)
    return means(runs)


def means(runs):
    return {name: fmean(run[name] for run in runs) for name in runs[0]}


def _margins(row):
    """Return the factor and the further amount by which each figure must be worse, to be clearly worse.

    Probes are real calls, so a member that recovers while others are healthy may wait for 30 s, or for 30
    calls of each caller.
    """
    traffic, situation = row.traffic, row.situation
    interval = traffic.work / (traffic.load * traffic.slots * traffic.members)
    wait = max(30, 30 * interval * traffic.callers)
    waiting_share = 0
    if situation.faulty == 1:
        wait /= 5
    elif situation.fault:
        waiting_share = max(situation.faulty, 1 / traffic.members)
    return {
        "failed": (1.3, 1.0),
        "p99": (2.0, 0.0),
        "skew": (1.5, 0.0),
        "back": (1.5, wait),
        "missed": (1.5, 2 + 100 * waiting_share * wait / traffic.seconds),
    }


def find_shortfalls(own, references, row):
    """Return the figures in which the rules are clearly worse than the best reference, with a description.

    Failed calls come first: a reference that clearly fails more of them sets no standard for the rest, and
    one that fails over 5 % sets none for p99.
    """
    margins = _margins(row)

    def is_worse(name, first, second):
        factor, slack = margins[name]
        return first[name] > factor * second[name] + slack

    rivals = {who: figures for who, figures in references.items() if not is_worse("failed", figures, own)}
    found = {}
    for name in margins if rivals else ():
        who, best = min(rivals.items(), key=lambda rival, name=name: rival[1][name])
        sets_standard = name != "p99" or best["failed"] <= 5
        if sets_standard and is_worse(name, own, best):
            found[name] = f"{name} {own[name]:.3g}, against {best[name]:.3g} for {who}"
    if own["false"] > max(1, row.traffic.callers / 2):
        found["false"] = f"false {own['false']:.3g}"
    if own["silent"] > 0.5:
        found["silent"] = f"silent {own['silent']:.3g}"
    return found


def judge(row, seed, policy=Ours, seed_counts=SEED_COUNTS):
    """Return the figures of the rules and of the references, and the shortfalls."""
    for count in seed_counts:
        seeds = [f"{seed} {repeat}" for repeat in range(count)]
        own = _measure_with_each(policy, row, seeds)
        references = {who: _measure_with_each(rival, row, seeds) for who, rival in REFERENCES.items()}
        shortfalls = find_shortfalls(own, references, row)
        if not without_known(shortfalls, row):
            break
    return own, references, shortfalls


def _measure_with_each(policy, row, seeds):
    return means([measure(policy, row, seed) for seed in seeds])


def without_known(shortfalls, row):
    known = KNOWN_SHORTFALLS.get(str(row), KNOWN_SHORTFALLS.get(row.situation_name, ()))
    return [text for name, text in shortfalls.items() if name not in known]
