"""The spread of named keys over the members, after their shards have moved."""

import pytest
import trio

import gossipgroups as gg
from tests.jobs.api.pods import pods  # noqa: F401 - a fixture

# ruff: noqa: F811

SETTLING = 90
"""Seconds in which even the slow loads end, and the shards are rebalanced."""


@pytest.mark.parametrize(
    "options",
    [{"cleanup": 0.5, "load": 0, "share": None}, {"cleanup": 0.5, "load": 60}],
    ids=["slow cleanup", "slow load"],
)
async def test_keys_stay_spread_through_a_rollout(pods, autojump_clock, options):
    """A shard with keys is slower to hand over and to load, which must not decide whether it moves."""
    keys = gg.KeySet(f"tenant-{number}" for number in range(100))
    fleet = [await pods.start(keys, **options) for _ in range(3)]
    await trio.sleep(SETTLING)
    for _ in range(3):
        await fleet.pop(0).coordinator.leave_group("g")
        await trio.sleep(5)
        fleet.append(await pods.start(keys, **options))
        await trio.sleep(1)  # too short for a rebalance
    await trio.sleep(SETTLING)
    shares = pods.serving(*fleet)
    assert sum(shares) == 100
    assert min(shares) >= 18, shares  # a random third of the shards has 33 keys, with a deviation of 5
