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
    assert runners("g") == runners("other", key=7) == {}


async def test_count_that_no_caller_passes_is_refused(cluster, autojump_clock):
    await cluster.start("a", cluster.shards)
    await cluster.start("b", partial(cluster.one, key="single"), wait=2)
    await cluster.start("c", idle, wait=2)
    runners = partial(gg.runners, cluster.coordinators["c"], "g")
    for count in (None, 16):
        with pytest.raises(gg.InvalidValue, match=f"count={count}, .*; pass 12 as the count"):
            runners(count)
    with pytest.raises(gg.InvalidValue, match="omit the count"):
        runners(12, key="single")


async def test_both_counts_of_a_deployment_get_an_answer(cluster, autojump_clock):
    async def call_briefly(coordinator):
        await cluster.shards(coordinator, share=share)

    share = gg.Share()
    await cluster.start("a", call_briefly)
    await cluster.start("b", partial(cluster.shards, count=16), wait=2)
    old, new = (partial(gg.runners, cluster.coordinators[host], "g") for host in "ab")
    assert (len(old(12)), old(16), new(16)) == (12, {}, {})
    share.drain()
    await trio.sleep(10)
    assert (old(12), len(new(16))) == ({}, 16)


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
