"""`runners` reports who runs each shard, on a simulated network in trio and asyncio."""

from functools import partial

import pytest
import trio

import gossipgroups as gg
from gossipgroups.jobs.runtime import lookup
from tests.jobs.api.simulated_cluster import idle


def actual(cluster):
    return {shard: hosts[0] for shard, hosts in cluster.running.items() if hosts}


@pytest.mark.long
async def test_process_without_a_call_follows_the_runners(cluster, autojump_clock):
    await cluster.start("c", idle, wait=1)
    runners = partial(gg.runners, cluster.coordinators["c"], "g", 12)
    assert runners() == {}
    for host in "ab":
        await cluster.start(host, cluster.shards)
        assert runners() == actual(cluster) == gg.runners(cluster.coordinators[host], "g", 12)
    assert sorted(runners().values()) == [*"aaaaaabbbbbb"]
    cluster.network.crash("a")
    await trio.sleep(15)
    assert runners() == dict.fromkeys(range(12), "b")


async def test_jobs_are_told_apart_by_group_key_and_count(cluster, autojump_clock):
    await cluster.start("a", partial(cluster.one, key=7))
    await cluster.start("b", partial(cluster.shards, count=1, key=7))
    runners = partial(gg.runners, cluster.coordinators["a"])
    assert (runners("g", key="7"), runners("g", 1, key=7)) == ({0: "a"}, {0: "b"})
    assert runners("g") == runners("other", key=7) == runners("g", 2, key=7) == {}


@pytest.mark.long
async def test_shard_that_waits_for_a_majority_has_no_runner(cluster, autojump_clock):
    await cluster.start("a", partial(cluster.shards, majority=gg.Majority(of=3)), wait=20)
    assert gg.runners(cluster.coordinators["a"], "g", 12) == {}
    await cluster.start("b", partial(cluster.shards, majority=gg.Majority(of=3)), wait=20)
    assert gg.runners(cluster.coordinators["a"], "g", 12) == actual(cluster) != {}


async def test_lookup_reads_no_claim_until_one_changes(cluster, autojump_clock, monkeypatch):
    await cluster.start("a", cluster.shards)
    runners = partial(gg.runners, cluster.coordinators["a"], "g", 12)
    runners().clear()
    monkeypatch.delattr(lookup, "claim_in")
    await trio.sleep(10)
    assert runners() == actual(cluster)


def test_lookup_needs_a_running_coordinator_and_a_valid_count():
    coordinator = gg.get_coordinator("gossip://", "a", seeds=[])
    with pytest.raises(gg.CoordinatorClosed):
        gg.runners(coordinator, "g")
    with coordinator, pytest.raises(gg.InvalidValue, match="'count' must be an integer"):
        gg.runners(coordinator, "g", "planner")
    with pytest.raises(gg.CoordinatorClosed):
        gg.runners(coordinator, "g")
