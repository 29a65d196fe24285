"""The search with `--share` passes, and each of its measures fails without the rule that it checks."""

from dataclasses import replace

import pytest

from gossipgroups.jobs.rules.claimant import Claimant
from gossipgroups.jobs.rules.moves import allowed_moves
from gossipgroups.jobs.runtime.local_job import LocalJob
from sims.jobs import Drain, Fault, Reweigh, ShareCase, Work, breaks, check
from tests.jobs.rules.mutation import mutate

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("untraced")]

PAIR = ShareCase("ab", (Work(shards=4),))
CASES = {
    "replaced": replace(PAIR, hosts="abx", cleanup=0.5, drains=(Drain("a", 40, replacement="x", delay=3),)),
    "paced": replace(PAIR, max_moves=1, drains=(Drain("a"),)),
    "deadline": replace(PAIR, load=4, max_moves=1, drains=(Drain("a", deadline=2),)),
    "reweighed": replace(PAIR, reweighs=(Reweigh("a", 3),)),
    "takeover": replace(PAIR, load=8, max_moves=1, faults=(Fault("crash", "a", down=9),)),
    "restarts with a slow clock": replace(
        PAIR,
        faults=(Fault("crash", "b", down=2, up=8, times=5),),
        limits={"a": 2},
        clock_offsets={"a": 60_000},
    ),
    "successor leaves during a cut": ShareCase(
        "abc",
        (Work(shards=9),),
        (Fault("isolate", "b", down=12, at=0.5),),
        drains=(Drain("c", 25), Drain("a", 3, at=7)),
        doubt_timeout=0,
    ),
    "successors drain beyond a cut": ShareCase(
        "abc",
        (Work(shards=9),),
        (Fault("isolate", "b", down=35, at=0.5),),
        drains=(Drain("a", 60, at=7), Drain("c", 60, at=7)),
        doubt_timeout=0,
    ),
}
MUTATIONS = {
    "overlap": ("replaced", Claimant.step, "& local.busy", "& local.busy * (not own.drain)"),
    "early moves": ("replaced", Claimant._is_replaced, ">= self._full_size", ">= 0"),
    "late moves": ("replaced", Claimant._is_replaced, ">= self._full_size", ">= inf"),
    "early ready": ("replaced", Claimant._is_ready, " or self.missing", ""),
    "moves": ("paced", allowed_moves, "other.claim.loading", "0"),
    "drain": ("deadline", LocalJob._follow_drain, "now + seconds.deadline", "inf"),
    "ready": ("reweighed", LocalJob._update_offers, "|= is_ready", "= False"),
    "balance": ("reweighed", Claimant._describe, "local.weight or ", ""),
    # The isolated member wins the conflict, so its successor's run ends instead.
    "stale": (
        "successors drain beyond a cut",
        Claimant._with_tokens,
        "epoch=0 if",
        "epoch=latest if",
    ),
    # One shard at a time, as if `max_moves` applied to takeovers.
    "idle": (
        "takeover",
        Claimant._claimable,
        "return free if",
        "return free & -free if not self.claim.claimed & ~local.loaded and",
    ),
}


@pytest.mark.parametrize("name", CASES)
def test_bounds_hold(name):
    check(CASES[name])


@pytest.mark.parametrize("measure", MUTATIONS)
@pytest.mark.harness
def test_measure_fails_without_its_rule(measure, monkeypatch):
    name, *mutation = MUTATIONS[measure]
    mutate(monkeypatch, *mutation)
    assert breaks(CASES[name], measure)
