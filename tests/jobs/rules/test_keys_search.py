"""The search of named keys passes with a quick cleanup, and finds the known faults of the rules."""

from dataclasses import replace
from random import Random

import pytest

from gossipgroups import KeySet
from gossipgroups.jobs.rules.claimant import Claimant
from sims.harness.programs import BACKENDS
from sims.harness.runs import Run
from sims.jobs import Change, KeysCase, check_keys
from sims.jobs.keys import measures
from sims.jobs.keys.trial import Outcome
from tests.jobs.rules.mutation import mutate
from tests.tiers import defer

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("untraced")]

SMALL = KeysCase("ab", changes=(Change("add", "x", 2), Change("restart", "a", 2), Change("busy", "b", 2)))
GROWTH = tuple(Change("add", host, 1.5) for host in "vwxy")
ROLLOUT = tuple(Change("restart", host, 2.5) for host in "ab")
SLOW_CLEANUPS = {
    "growth": KeysCase("ab", keys=150, cleanup=6, changes=GROWTH),
    "rollout": KeysCase("ab", workers=4, keys=150, cleanup=5, changes=ROLLOUT),
}


@pytest.mark.parametrize("backend", defer(BACKENDS, to="harness", keep=["asyncio"]))
def test_keys_stay_even_with_a_quick_cleanup(backend):
    trial = check_keys(replace(SMALL, backend=backend, cleanup=0.1))
    assert {run.host for run in trial.changed.runs} == {"a/1", "b/1", "x/1"}


@pytest.mark.harness
@pytest.mark.parametrize(
    ("measure", "mutation"),
    [
        ("overlap of keys", (Claimant.step, "& local.busy", "& 0")),
        ("idle keys", (Claimant._claimable, "return free if", "return 0 if")),
    ],
)
def test_measure_fails_without_its_rule(measure, mutation, monkeypatch):
    mutate(monkeypatch, *mutation)
    with pytest.raises(AssertionError, match=f"{measure}: "):
        check_keys(replace(SMALL, cleanup=3))


@pytest.mark.harness
@pytest.mark.parametrize("size", [2, 9])
def test_shards_that_are_dealt_at_random_exceed_the_bound_no_more_often_than_stated(size, monkeypatch):
    monkeypatch.setattr(measures, "FALSE_ALARM_RATE", 0.05)
    keys, processes, random = KeySet(SMALL.key_names), list(map(str, range(size))), Random(0)
    owners, alarms = [processes[shard % size] for shard in range(keys.count)], 0
    for _ in range(1000):
        random.shuffle(owners)
        runs = [Run(owners[keys.shard_of(key)], key, 0) for key in keys]
        alarms += measures.unevenness("", keys, Outcome(0, processes, runs)).ratio > 1
    assert 20 < alarms < 85


@pytest.mark.xfail(
    strict=True,
    raises=AssertionError,
    reason="uneven keys: shards without keys end their cleanup first, and so fill a newcomer's share",
)
@pytest.mark.parametrize("name", defer(SLOW_CLEANUPS, to="extended", keep=["growth"]))
def test_keys_stay_even_with_a_slow_cleanup(name):
    for seed in range(3):  # chance can hide the fault in one case
        check_keys(replace(SLOW_CLEANUPS[name], seed=seed))
