"""What the callers of a single job get when it returns, in trio and in asyncio."""

import asyncio
import logging
from functools import partial

import pytest
import trio

import gossipgroups as gg
from gossipgroups.jobs.rules.returns import MAX_ANNOUNCEMENT
from tests.jobs.api.simulated_cluster import HOSTS, warnings_in


class Migration:
    """A job that returns its host's name, and the results of its calls."""

    def __init__(self, cluster, seconds, **options):
        self.runs, self.results = [], {}
        self._cluster, self._seconds, self._options = cluster, seconds, options

    async def _migrate(self, host):
        self.runs.append(host)
        await self._cluster.sleep(self._seconds)
        return host

    async def call(self, coordinator):
        host = coordinator.member_id
        job = partial(self._migrate, host)
        self.results[host] = await gg.run_in_one(coordinator, "g", job, key="migration", **self._options)

    async def start(self, hosts, body=None):
        for host in hosts:
            await self._cluster.start(host, body or self.call, wait=0.1)

    def has_run_once_for(self, hosts):
        (owner,) = self.runs
        return self.results == dict.fromkeys(hosts) | {owner: owner}


@pytest.mark.parametrize(
    "options", [{}, {"min_members": 3}, {"majority": gg.Majority(3, 1, 1)}], ids=["plain", "all", "majority"]
)
async def test_every_waiting_call_returns_and_no_claim_remains(cluster, autojump_clock, caplog, options):
    migration = Migration(cluster, 1, **options)
    await migration.start(HOSTS)
    await trio.sleep(8)
    assert migration.has_run_once_for(HOSTS)
    assert (cluster.records("a"), warnings_in(caplog)) == ([], [])


@pytest.mark.long
@pytest.mark.parametrize("outage", [0, 1.5])
async def test_waiters_learn_of_the_return_although_the_owner_dies_after_it(cluster, autojump_clock, outage):
    async def call_and_die(coordinator):
        await migration.call(coordinator)
        if migration.results[coordinator.member_id]:
            cluster.processes.kill(coordinator.member_id)

    migration = Migration(cluster, 5)
    await migration.start(HOSTS, call_and_die)
    while not migration.runs:
        await trio.sleep(0.05)
    await trio.sleep(4.8)
    cluster.network.partition(set(migration.runs))
    await trio.sleep(outage)
    cluster.network.heal()
    await trio.sleep(40)
    assert migration.has_run_once_for(HOSTS)


@pytest.mark.long
async def test_lost_waiter_delays_the_result_only_briefly(cluster, autojump_clock):
    migration = Migration(cluster, 16)  # it ends a second after the loss
    await cluster.start("a", migration.call, wait=8)
    await cluster.start("b", migration.call, wait=10)
    cluster.processes.kill("b", silent=True)
    await trio.sleep(2 + MAX_ANNOUNCEMENT)
    assert migration.results == {"a": "a"}


@pytest.mark.long
async def test_later_call_runs_the_job_again_as_in_a_rollout(cluster, autojump_clock):
    migration = Migration(cluster, 1)
    await migration.start("ab")
    await trio.sleep(5)
    assert migration.has_run_once_for("ab")
    await cluster.start("c", migration.call, wait=5)
    assert (migration.runs[1:], migration.results["c"]) == (["c"], "c")


@pytest.mark.long
@pytest.mark.parametrize("pause", [0, 5])
async def test_loops_that_began_together_run_once_per_round(cluster, autojump_clock, pause):
    async def loop(coordinator):
        for _ in range(5):
            await migration.call(coordinator)
            await cluster.sleep(pause)
        ended.append(coordinator.member_id)

    migration, ended = Migration(cluster, 0.5), []
    await migration.start(HOSTS, loop)
    await trio.sleep(50)
    assert (len(migration.runs), sorted(ended)) == (5, HOSTS)


@pytest.mark.long
async def test_failure_ends_only_the_call_that_ran_the_job(cluster, autojump_clock):
    async def migrate(host):
        runs.append(host)
        if len(runs) == 1:
            raise OSError("disk full")
        return "migrated"

    async def call(coordinator):
        job = partial(migrate, coordinator.member_id)
        try:
            outcomes.append(await gg.run_in_one(coordinator, "g", job, retry=False, min_members=2))
        except OSError:
            outcomes.append("raised")

    runs, outcomes = [], []
    for host in HOSTS:
        await cluster.start(host, call, wait=0.1)
    await trio.sleep(10)
    assert outcomes == ["raised", None, "migrated"]


async def test_waiting_call_of_the_same_process_returns_too(cluster, autojump_clock):
    async def call(coordinator):
        await migration.call(coordinator)
        results.append(migration.results["a"])

    migration, results = Migration(cluster, 1), []
    await cluster.start("a", lambda one: cluster.gather([partial(call, one)] * 2))
    assert (migration.runs, set(results)) == (["a"], {"a", None})


@pytest.mark.long
@pytest.mark.parametrize("first_ends", ["raises", "is cancelled"])
async def test_second_call_of_a_process_replaces_the_first(cluster, autojump_clock, first_ends):
    async def job():
        if first_ends == "raises" and not failures:
            failures.append(None)
            raise OSError("disk full")
        await cluster.work("a")

    async def first(coordinator):
        call = gg.run_in_one(coordinator, "g", job, key="job", retry=False)
        if first_ends == "raises":
            with pytest.raises(OSError, match="disk full"):
                await call
        elif cluster.backend == "trio":
            with trio.move_on_after(15):
                await call
        else:
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(call, 15)

    async def second(coordinator):
        await cluster.sleep(1)
        await gg.run_in_one(coordinator, "g", job, key="job")

    failures = []
    await cluster.start("a", lambda one: cluster.gather([partial(first, one), partial(second, one)]), wait=30)
    assert (cluster.shares(), cluster.overlaps) == ({"a": 1}, 0)
    assert len(cluster.starts) + len(failures) == 2


async def test_calls_that_begin_during_a_run_share_one_more_run(cluster, autojump_clock):
    migration = Migration(cluster, 10)
    await cluster.start("a", migration.call, wait=8)
    await migration.start("bc")
    assert migration.runs == ["a"]
    await trio.sleep(25)
    _, second = migration.runs
    assert migration.results == {"a": "a", "b": None, "c": None} | {second: second}


async def test_call_that_begins_during_a_run_in_its_own_process_runs_the_job_again(cluster, autojump_clock):
    async def call_later(coordinator):
        while not migration.runs:
            await cluster.sleep(1)
        await migration.call(coordinator)

    def body(coordinator):
        return cluster.gather([partial(call, coordinator) for call in (migration.call, call_later)])

    migration = Migration(cluster, 5)
    await cluster.start("a", body, wait=25)
    assert migration.runs == ["a", "a"]


@pytest.mark.long
async def test_wait_for_a_long_run_is_logged_once(cluster, autojump_clock, caplog):
    async def call(coordinator):
        await gg.run_in_one(coordinator, "g", partial(cluster.sleep, 30), key="migration")

    caplog.set_level(logging.INFO, "gossipgroups")
    for host in "ab":
        await cluster.start(host, call, wait=15)
    await trio.sleep(15)
    assert caplog.text.count("is waiting: it runs on another member") == 1


async def test_call_on_demand_does_not_wait_for_a_member_that_calls_regularly(cluster, autojump_clock):
    async def run(host):
        runs.append(host)

    async def call(times, coordinator):
        for _ in range(times):
            await gg.run_in_one(coordinator, "g", partial(run, coordinator.member_id), key="report")
            await cluster.sleep(20)

    runs = []
    await cluster.start("a", partial(call, 3), wait=50)
    await cluster.start("b", partial(call, 1), wait=3)
    assert runs == ["a", "a", "a", "b"]
