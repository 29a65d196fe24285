"""Work that is not being done shows in the statistics and listings, and named keys leave a broken member."""

from collections import Counter
from functools import partial
from itertools import cycle

import pytest
import trio

import gossipgroups as gg
from gossipgroups.cli.check.jobs import diagnose_work
from gossipgroups.jobs.api.repeats import EXAMPLES
from gossipgroups.jobs.rows import job_rows
from gossipgroups.jobs.rules.key_health import DISPUTE_TIME, FILL_TIME
from gossipgroups.jobs.text import summarise
from tests.jobs.api.database import Database
from tests.jobs.api.simulated_cluster import HOSTS, SLOW, warnings_in

FEEDS = [f"feed-{number}" for number in range(30)]


async def poll_feeds(cluster, hosts=HOSTS, feeds=FEEDS, database=None, **options):
    def poll(coordinator):
        job = partial(database.use, coordinator.member_id)
        return gg.run_keys(coordinator, "g", gg.KeySet(feeds, count=32), job, **options)

    database = database or Database(cluster)
    for host in hosts:
        await cluster.start(host, poll, wait=5)
    await trio.sleep(3)
    return database


def listing(cluster, host="a"):
    _, (row,) = job_rows(cluster.coordinators[host]._handle.snapshot)
    return summarise(row)


def findings(cluster):
    return list(diagnose_work(cluster.coordinators["a"]._handle.snapshot))


def key_counts(cluster):
    counts = cluster.coordinators["a"].stats()["named_keys"]["g"]
    return {state: count for state, count in counts.items() if count}


@pytest.mark.parametrize("time_to_fail", [0.05, 10])
async def test_outage_shows_everywhere_moves_nothing_and_is_summarised(
    cluster, autojump_clock, caplog, time_to_fail
):
    database = await poll_feeds(cluster, database=Database(cluster, time_to_fail))
    owners = dict.fromkeys(FEEDS) | {feed: hosts.copy() for feed, hosts in cluster.running.items()}
    assert (listing(cluster)["state"], key_counts(cluster)) == ("30 of 30 keys", {"running": 30})
    assert not findings(cluster)
    database.down_for = set(HOSTS)
    await trio.sleep(20)
    for _ in range(10):
        await trio.sleep(4)
        assert (listing(cluster)["state"], key_counts(cluster)) == (
            "0 of 30 keys, 30 failing",
            {"failing": 30},
        )
    (finding,) = findings(cluster)
    assert (finding.level, "job raised ConnectionError" in finding.text) == ("wrong", True)
    logged = {record.shard_key for record in caplog.records if record.exc_info}
    assert len(logged) <= 2 * EXAMPLES * len(HOSTS)  # the outage reaches into a second window
    assert any("further exceptions" in line for line in warnings_in(caplog))
    database.down_for = set()
    await trio.sleep(60)
    assert (key_counts(cluster), cluster.running) == ({"running": 30}, owners)


@pytest.mark.parametrize("feeds", [FEEDS, FEEDS[:1]], ids=["many", "one"])
async def test_keys_leave_a_broken_member_and_rarely_return(cluster, autojump_clock, feeds):
    database = await poll_feeds(cluster, feeds=feeds)
    database.down_for, idle_seconds = set(cluster.running[feeds[0]]), 0
    for _ in range(120):
        await trio.sleep(1)
        idle_seconds += cluster.shares().total() < len(feeds)
    assert (idle_seconds <= 20, key_counts(cluster)) == (True, {"running": len(feeds)})


async def test_short_fault_of_one_member_moves_nothing(cluster, autojump_clock):
    database = await poll_feeds(cluster)
    shares, database.down_for = cluster.shares(), {"a"}
    await trio.sleep(3)
    database.down_for = set()
    await trio.sleep(15)
    assert cluster.shares() == shares


async def test_bad_key_moves_no_others_and_fails_no_check(cluster, autojump_clock):
    database = await poll_feeds(cluster)
    cluster.starts.clear()
    database.down_for = {"feed-7"}
    await trio.sleep(100)
    assert (cluster.starts, key_counts(cluster)) == ([], {"running": 29, "failing": 1})
    assert sum("1 failing, such as 'feed-7'" in activity for _, activity in listing(cluster)["lines"]) == 1
    assert [finding.level for finding in findings(cluster)] == ["note"]


@pytest.mark.parametrize(("down_for", "is_ready"), [({"b"}, False), ({"feed-7"}, True), (set(FEEDS), True)])
async def test_revision_is_ready_unless_the_keys_fail_only_there(cluster, autojump_clock, down_for, is_ready):
    database, share = await poll_feeds(cluster, "a"), gg.Share()
    database.down_for = down_for
    await trio.sleep(5)
    await poll_feeds(cluster, "b", database=database, share=share)
    await trio.sleep(100)
    assert share.is_ready == is_ready


async def test_member_with_an_unfilled_set_takes_no_keys_and_is_not_ready(cluster, autojump_clock):
    database = await poll_feeds(cluster, "a")
    keys, share = gg.KeySet(count=32), gg.Share()
    job = partial(database.use, "b")
    await cluster.start("b", lambda coordinator: gg.run_keys(coordinator, "g", keys, job, share=share))
    assert (cluster.shares(), share.is_ready) == ({"a": 30}, False)
    assert ("b (KeySet never filled)", "standby") in listing(cluster)["lines"]
    keys.replace(FEEDS)
    await trio.sleep(8)
    assert (cluster.shares().total(), "b" in cluster.shares(), share.is_ready) == (30, True, True)


async def test_shards_and_keys_that_have_returned_do_not_count_as_running(cluster, autojump_clock):
    async def end_if_even(part):
        await cluster.sleep(1e6 * (part % 2))

    def run_both(coordinator):
        shards = partial(gg.run_shards, coordinator, "g", 4, end_if_even, key="shards")
        keys = partial(gg.run_keys, coordinator, "g", gg.KeySet(range(6), count=1), end_if_even, key="keys")
        return cluster.gather([shards, keys])

    await cluster.start("a", run_both)
    stats = cluster.coordinators["a"].stats()
    assert (stats["shards"]["g"]["running"], stats["shards"]["g"]["ended"], stats["jobs"]) == (3, 2, {"g": 2})
    keys, shards = map(summarise, job_rows(cluster.coordinators["a"]._handle.snapshot)[1])
    assert (keys["state"], shards["state"]) == ("3 of 6 keys, 3 ended", "2 of 4 shards, 2 ended")
    assert shards["lines"] == [("a", "running shards 1, 3; ended shards 0, 2")]
    assert shards["warnings"] == ["the function has returned for shards 0, 2"]


@pytest.mark.long
@pytest.mark.parametrize("is_stuck", [True, False])
async def test_list_is_reported_only_if_it_stays_behind(cluster, autojump_clock, caplog, is_stuck):
    def serve(coordinator):
        host = coordinator.member_id
        return gg.run_keys(coordinator, "g", lists[host], partial(cluster.work, host))

    lists = {host: gg.KeySet([], count=4) for host in "ab"}
    for host in lists:
        await cluster.start(host, serve, config=SLOW.but(probe_period=5), wait=30)
    for minute in range(1, int(DISPUTE_TIME / 60) + 3):  # the two lists are never equal
        lists["a"].replace(range(2 * minute))
        lists["b"].replace(range(0 if is_stuck else 2 * minute - 1))
        await trio.sleep(60)
    assert any("have differed" in line for line in warnings_in(caplog)) == is_stuck
    assert any("0 on 'b'" in line for line in listing(cluster)["warnings"]) == is_stuck


async def test_report_goes_with_its_job(cluster, autojump_clock):
    share = gg.Share()
    await poll_feeds(cluster, "a", share=share)
    assert len(cluster.records("a")) == 2
    share.drain()
    await trio.sleep(5)
    assert cluster.records("a") == []


async def test_unfilled_member_that_started_first_loses_its_shards(cluster, autojump_clock):
    database = Database(cluster)
    job = partial(database.use, "a")
    await cluster.start("a", lambda coordinator: gg.run_keys(coordinator, "g", gg.KeySet(count=32), job))
    await poll_feeds(cluster, "b", database=database)
    await trio.sleep(FILL_TIME)
    assert cluster.shares() == {"b": 30}


async def test_bad_key_does_not_make_finished_keys_run_again(cluster, autojump_clock):
    async def backfill(number):
        runs[number] += 1
        assert number != 7

    runs, keys = Counter(), gg.KeySet([], count=4)
    for host in "ab":
        await cluster.start(host, lambda one: gg.run_keys(one, "g", keys, backfill), wait=5)
    keys.replace(range(40))
    await trio.sleep(100)
    assert [number for number in range(40) if runs[number] != 1] == [7]


async def test_revision_whose_loads_fail_after_varying_times_is_not_ready(cluster, autojump_clock):
    async def load(number):
        await cluster.sleep(next(times))
        raise ConnectionError("the database is down")

    times, share = cycle([1, 8, 2]), gg.Share(needs_state=True)
    await cluster.start(
        "a", lambda one: gg.run_keys(one, "g", gg.KeySet(range(8)), load, share=share), wait=60
    )
    assert not share.is_ready
