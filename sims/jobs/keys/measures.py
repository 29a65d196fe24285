"""What docs/jobs.md#named-keys promises, as measures of a trial."""

from collections import Counter
from collections.abc import Iterator
from math import sqrt
from statistics import NormalDist, variance

from gossipgroups import KeySet
from sims.jobs.keys.trial import MAX_SETTLING, KeysTrial, Outcome
from sims.jobs.readings import Reading

FALSE_ALARM_RATE = 1e-5
"""How often shards that are dealt at random exceed the bound on unevenness."""


def measure(trial: KeysTrial) -> Iterator[Reading]:
    """Yield the readings. The fresh cluster is judged too, because its first member may take every shard."""
    keys, errors, overlaps = KeySet(trial.case.key_names), trial.programs.errors, trial.runs.overlaps()
    yield Reading("errors", len(errors), 0, errors[:1])
    yield Reading("overlap of keys", len(overlaps), 0, overlaps[:1])
    idle = [
        key for one in (trial.fresh, trial.changed) for key in set(keys) - {run.shard for run in one.runs}
    ]
    yield Reading("idle keys", len(idle), 0, sorted(idle)[:1])
    yield Reading("moving keys", max(trial.fresh.seconds, trial.changed.seconds), MAX_SETTLING)
    yield unevenness("fresh keys", keys, trial.fresh)
    yield unevenness("uneven keys", keys, trial.changed)


def unevenness(name: str, keys: KeySet[str], outcome: Outcome) -> Reading:
    """Compare the spread of the keys with that of equal shares of shards that are dealt at random.

    The rules balance shards, so that is the best that a fresh cluster does. This is a chi-squared test.
    """
    by_process, by_shard = Counter(run.host for run in outcome.runs), Counter(map(keys.shard_of, keys))
    shares = [by_process[process] for process in outcome.processes]
    by_chance = variance(by_shard[shard] for shard in range(keys.count)) * keys.count / len(shares)
    degrees = len(shares) - 1
    return Reading(name, degrees * variance(shares) / by_chance, _chi_squared_bound(degrees), shares)


def _chi_squared_bound(degrees: int) -> float:
    """Return the quantile for `FALSE_ALARM_RATE`, by the Wilson-Hilferty approximation."""
    spread = 2 / (9 * degrees)
    return degrees * (1 - spread + NormalDist().inv_cdf(1 - FALSE_ALARM_RATE) * sqrt(spread)) ** 3
