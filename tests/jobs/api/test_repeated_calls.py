"""Members that call a single job again and again, in loops or on demand, in trio, asyncio and threads."""

import logging
import random
import time
from functools import partial
from itertools import pairwise

import pytest
import trio

import gossipgroups as gg
from gossipgroups.jobs.runtime import table
from gossipgroups.testing import SimulatedNetwork
from tests.jobs.api.simulated_cluster import HOSTS, SLOW, warnings_in


class Reports:
    """A periodic job, with the time and the host of each run. It fails the test if two runs overlap."""

    def __init__(self, cluster, period, seconds=0, jitter=0, **options):
        self.times, self.hosts, self.waits = [], [], []
        self._cluster, self._period, self._seconds, self._jitter = cluster, period, seconds, jitter
        self._options = {"key": "report", "retry": False} | options
        self._is_running = False
        self._random = random.Random(0)
        self._now = trio.lowlevel.current_clock().current_time

    async def _send(self, host):
        assert not self._is_running
        self.times.append(self._now())
        self.hosts.append(host)
        self._is_running = True
        try:
            await self._cluster.sleep(self._seconds)
        finally:
            self._is_running = False

    async def call(self, coordinator):
        began = self._now()
        await gg.run_in_one(coordinator, "g", partial(self._send, coordinator.member_id), **self._options)
        self.waits.append(self._now() - began)

    async def loop(self, coordinator):
        while True:
            await self.call(coordinator)
            await self._cluster.sleep(self._period * (1 + self._jitter * self._random.uniform(-1, 1)))

    async def start(self, hosts=HOSTS, **options):
        """Start loops that are out of step."""
        for host in hosts:
            await self._cluster.start(host, self.loop, wait=self._period / 3 + self._seconds, **options)

    async def pass_rounds(self, count):
        await trio.sleep(count * (self._period + self._seconds))

    async def check_rounds(self, count, delay=2):
        """Check that the next runs come once per period, give or take `delay` seconds of gossip."""
        first = len(self.times)
        await trio.sleep(count * (self._period * (1 + self._jitter) + self._seconds + delay))
        pauses = [later - earlier - self._seconds for earlier, later in pairwise(self.times[first:])]
        assert len(pauses) >= count - 1
        assert min(pauses) >= self._period * (1 - self._jitter) - 1e-6
        assert max(pauses) <= self._period * (1 + self._jitter) + delay


async def test_loops_that_are_out_of_step_run_once_per_period(cluster, autojump_clock):
    reports = Reports(cluster, 9)
    await reports.start()
    await reports.pass_rounds(2)
    await reports.check_rounds(4)


@pytest.mark.long
@pytest.mark.parametrize(
    ("period", "seconds", "jitter"), [(1, 0, 0), (1, 5, 0), (30, 0, 0.1), (30, 4, 0.1), (10, 30, 0)]
)
async def test_loops_settle_after_two_rounds(cluster, autojump_clock, period, seconds, jitter):
    reports = Reports(cluster, period, seconds, jitter)
    await reports.start()
    await reports.pass_rounds(2)
    await trio.sleep(4)  # the cluster forms, and unreserved runs wait for other callers
    await reports.check_rounds(5)


@pytest.mark.long
async def test_loops_with_much_jitter_settle_after_six_rounds(cluster, autojump_clock):
    reports = Reports(cluster, 10, jitter=0.5)
    await reports.start()
    await reports.pass_rounds(6)
    first = len(reports.times)
    await reports.pass_rounds(12)
    assert 10 <= len(reports.times) - first <= 14


@pytest.mark.long
async def test_hourly_loops_run_once_an_hour(cluster, autojump_clock):
    reports = Reports(cluster, 3600)
    await reports.start(config=SLOW.but(probe_period=3600, seed_interval=36000))
    await reports.pass_rounds(2)
    await reports.check_rounds(3, delay=60)


@pytest.mark.long
@pytest.mark.parametrize(
    "options", [{"min_members": 3}, {"majority": gg.Majority(3, 2, 1)}], ids=["all", "majority"]
)
async def test_loops_that_need_each_other_keep_running(cluster, autojump_clock, options):
    reports = Reports(cluster, 12, **options)
    await reports.start()
    await reports.pass_rounds(3)
    await reports.check_rounds(3, delay=6)


@pytest.mark.long
async def test_member_that_joins_adds_no_run_and_is_told_why_it_waits(cluster, autojump_clock, caplog):
    reports = Reports(cluster, 30)
    await cluster.start("a", reports.loop, wait=75)
    await cluster.start("b", reports.loop, wait=0)
    await reports.check_rounds(4)
    assert set(reports.hosts) == {"a"}
    (warning,) = [text for text in warnings_in(caplog) if "'report'" in text]
    assert "calls it at regular intervals" in warning


@pytest.mark.long
async def test_wait_for_a_long_run_is_logged_once(cluster, autojump_clock, caplog):
    caplog.set_level(logging.INFO, "gossipgroups")
    reports = Reports(cluster, 0, 30)
    for host in "ab":
        await cluster.start(host, reports.call, wait=15)
    await trio.sleep(15)
    assert caplog.text.count("is waiting: it runs on another member") == 1


@pytest.mark.long
@pytest.mark.parametrize("end", ["stop", "kill", "lose"])
async def test_job_goes_on_without_its_owner(cluster, autojump_clock, end):
    reports = Reports(cluster, 30, jitter=0.1)
    await reports.start()
    await reports.pass_rounds(4)
    owner, last = reports.hosts[-1], len(reports.times) - 1
    if end == "stop":
        with trio.fail_after(2):
            await cluster.processes.stop(owner).exited.wait()
    else:
        cluster.processes.kill(owner, silent=end == "lose")
    await reports.pass_rounds(2)
    assert reports.times[last + 1] - reports.times[last] < (60 if end == "lose" else 36)
    await reports.check_rounds(3)


@pytest.mark.long
async def test_loops_settle_after_a_rollout(cluster, autojump_clock):
    reports = Reports(cluster, 20, jitter=0.1)
    await reports.start()
    await reports.pass_rounds(3)
    for host in HOSTS:
        cluster.processes.stop(host)
        await trio.sleep(2)
        await reports.start([host])
    await reports.pass_rounds(2)
    assert max(later - earlier for earlier, later in pairwise(reports.times)) < 30
    await reports.check_rounds(4)


@pytest.mark.long
async def test_loops_over_two_jobs_do_not_block_each_other(cluster, autojump_clock):
    async def loop(order, coordinator):
        while True:
            for reports in order:
                await reports.call(coordinator)
            await cluster.sleep(20)

    both = [Reports(cluster, 20, key=key) for key in "xy"]
    for host, order in zip(HOSTS, (both, both[::-1], both), strict=True):
        await cluster.start(host, partial(loop, order), wait=7)
    await trio.sleep(120)
    for reports in both:
        await reports.check_rounds(3, delay=8)


@pytest.mark.long
@pytest.mark.parametrize(
    ("pauses", "longest_wait"), [([], 2), ([20], 2), ([5, 20], 2), ([20, 20], 27)], ids=str
)
async def test_call_on_demand_waits_only_after_even_pauses(cluster, autojump_clock, pauses, longest_wait):
    async def call_after_pauses(coordinator):
        await reports.call(coordinator)
        for pause in pauses:
            await cluster.sleep(pause)
            await reports.call(coordinator)

    reports = Reports(cluster, 0)
    await cluster.start("a", call_after_pauses, wait=sum(pauses) + 10)
    await cluster.start("b", reports.call, wait=30)
    assert reports.hosts == ["a"] * (len(pauses) + 1) + ["b"]
    assert reports.waits[-1] < longest_wait
    assert cluster.records("a") == []


@pytest.mark.long
async def test_reservation_does_not_keep_another_function_without_a_key_waiting(cluster, autojump_clock):
    async def other():
        return "ran"

    async def call(coordinator):
        results.append(await gg.run_in_one(coordinator, "g", other))

    results = []
    await cluster.start("a", Reports(cluster, 20, key="").loop, wait=50)
    await cluster.start("b", call, wait=5)
    assert results == ["ran"]


async def test_distinct_keys_leave_no_records_and_little_memory(cluster, autojump_clock, monkeypatch):
    async def call_each(coordinator):
        for key in range(8):
            await Reports(cluster, 0, key=str(key)).call(coordinator)

    def forget(self, *arguments):
        original(self, *arguments)
        sizes.append(len(self._pauses))

    original, sizes = table.JobTable._forget, []
    monkeypatch.setattr(table.JobTable, "_forget", forget)
    monkeypatch.setattr(table, "REMEMBERED_JOBS", 3)
    await cluster.start("a", call_each, wait=20)
    assert (sizes, cluster.records("a")) == ([1, 2, 3, 3, 3, 3, 3, 3], [])


@pytest.mark.long
@pytest.mark.parametrize("fault", ["partition", "pause"])
async def test_owner_that_is_away_does_not_use_its_old_reservation(cluster, autojump_clock, fault):
    reports = Reports(cluster, 10, 30)
    await cluster.start("a", reports.loop, wait=90)
    for host in "bc":
        await cluster.start(host, reports.loop, wait=0)
    while not reports.waits[3:]:  # until the others have returned with its third run
        await trio.sleep(1)
    await trio.sleep(3)
    if fault == "partition":
        cluster.network.partition({"a"})
    else:
        cluster.network.pause("a")
    with trio.fail_after(90):
        while reports.hosts[-1] == "a":
            await trio.sleep(1)
    await trio.sleep(5)
    if fault == "partition":
        cluster.network.heal()
    else:
        cluster.network.resume("a")
    await reports.pass_rounds(2)
    await reports.check_rounds(2)


@pytest.mark.long
async def test_loops_in_threads_run_once_per_period(autojump_clock):
    def program(host):
        with gg.get_coordinator("gossip://?bind=0.0.0.0:7946", host, seeds=HOSTS) as coordinator:
            coordinator.join_group("g", create=True).get()
            while True:
                gg.start_in_one(coordinator, "g", lambda stop: runs.append(host), key="report").get()
                time.sleep(15)

    runs = []
    with SimulatedNetwork(1, hosts=HOSTS) as network:
        async with trio.open_nursery() as nursery:
            for host in HOSTS:
                nursery.start_soon(network.run_threads, host, program, host)
                await trio.sleep(5)
            await trio.sleep(30)
            runs.clear()
            await trio.sleep(62)
            nursery.cancel_scope.cancel()
    assert len(runs) == 4
