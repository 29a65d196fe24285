"""`kubectl rollout restart` in virtual time, for each layout of seeds that the manual describes.

The orchestrator and the name servers are models. A startup probe is not modelled, because it only keeps the
liveness probe from killing a pod that is waiting for its seeds.
"""

import os
from itertools import pairwise
from random import Random

import pytest

from sims.jobs import FleetCase, Replace, Wait, Work, check
from sims.jobs.fleet.bounds import REFRESH
from sims.jobs.plain.bounds import handover
from tests.tiers import defer

COUNT = int(os.environ.get("GOSSIPGROUPS_ROLLOUTS", "2"))
SEEDS = defer(range(COUNT), to="extended", keep=[0])
pytestmark = [pytest.mark.long, pytest.mark.usefixtures("untraced")]

LAYOUTS = {
    "one Deployment": {"layout": "shared"},
    "seeds with probes": {"layout": "dedicated"},
    "seeds without probes": {"layout": "dedicated", "probes_seeds": False},
}
SHARDS = 4


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("dns_lag", [0.0, 30.0])
@pytest.mark.parametrize("layout", LAYOUTS)
def test_rolling_restart_hands_over_every_shard(layout, dns_lag, seed):
    steps = (Wait(Random(seed).uniform(0, REFRESH)), Replace())
    case = FleetCase(jobs=(Work(shards=SHARDS),), steps=steps, dns_lag=dns_lag, seed=seed, **LAYOUTS[layout])
    fleet = check(case)  # which allows no false leave
    assert len(fleet.pods) == 2 * len(case.slots)
    assert not fleet.failed_starts
    for shard in range(SHARDS):
        runs = [run for run in fleet.runs if run.shard == shard and run.ended > fleet.began]
        assert len(runs) > 1
        for old, new in pairwise(runs):
            assert old.ended <= new.started, "a shard ran twice"
            assert new.started - old.ended <= 2 * handover(case), "a shard was idle for too long"
