"""Jobs and shards on a simulated network, with each test run in trio and in asyncio."""

import asyncio
from collections import Counter
from contextlib import nullcontext
from functools import partial

import pytest
import trio

import gossipgroups as gg
from gossipgroups.jobs.rules.job import Job
from gossipgroups.jobs.rules.record import Claim
from gossipgroups.jobs.runtime import local_job
from gossipgroups.jobs.runtime.job_log import WARN_INTERVAL
from gossipgroups.protocol.groups.rules import Join, Leave
from gossipgroups.protocol.ids import CLAIM_GROUPS
from gossipgroups.runtime.calls import Operation
from gossipgroups.testing import SimulatedNetwork
from tests.jobs.api.simulated_cluster import HOSTS, SLOW, Cluster, idle, warnings_in


async def test_job_stays_put_and_moves_only_after_cleanup(cluster, autojump_clock):
    for host in HOSTS:
        await cluster.start(host, cluster.one)
    assert cluster.starts == ["a"]
    cluster.processes.stop("a")
    await trio.sleep(1.9)
    assert cluster.starts == ["a"]
    await trio.sleep(0.3)
    assert len(cluster.starts) == 2
    assert cluster.overlaps == 0


@pytest.mark.long
async def test_shards_are_balanced_with_the_fewest_moves(cluster, autojump_clock):
    for host in HOSTS:
        await cluster.start(host, cluster.shards)
    assert cluster.shares() == dict.fromkeys(HOSTS, 4)
    assert Counter(cluster.starts) == {"a": 12, "b": 6, "c": 4}
    assert cluster.overlaps == 0


@pytest.mark.long
async def test_failing_member_that_calls_again_loses_the_job(cluster, autojump_clock, caplog):
    broken = gg.owner(HOSTS, "job")
    attempts = []

    async def fail():
        attempts.append(broken)
        await cluster.sleep(25)
        raise OSError("disk full")

    async def retry(coordinator):
        while True:
            with pytest.raises(OSError, match="disk full"):
                await gg.run_in_one(coordinator, "g", fail, key="job", retry=False)

    await cluster.start(broken, retry)
    for host in sorted(set(HOSTS) - {broken}):
        await cluster.start(host, partial(cluster.one, key="job"), wait=1)
    await trio.sleep(100)
    assert (len(attempts), len(cluster.starts)) == (1, 1)
    (record,) = [record for record in caplog.records if record.exc_info]
    assert (record.group_id, record.error) == ("g", "OSError")


async def test_returned_shard_is_not_restarted(cluster, autojump_clock):
    done = []

    async def finish(shard):
        done.append(shard)

    await cluster.start("a", lambda coordinator: gg.run_shards(coordinator, "g", 3, finish), wait=60)
    assert sorted(done) == [0, 1, 2]


@pytest.mark.parametrize("call", [Cluster.one, partial(Cluster.shards, count=1)], ids=["single", "shards"])
async def test_two_calls_in_one_process_run_the_job_once(cluster, autojump_clock, call):
    await cluster.start("a", lambda one: cluster.gather([partial(call, cluster, one, key="job")] * 2))
    assert cluster.starts == ["a"]


@pytest.mark.long
@pytest.mark.parametrize(("cleanup", "is_late"), [(9, False), (11, True)])
async def test_stop_drains_jobs_for_up_to_drain_timeout(cluster, autojump_clock, caplog, cleanup, is_late):
    used = []

    async def job(coordinator):
        try:
            await cluster.work("a", cleanup=cleanup)
        finally:
            if not is_late:
                with trio.CancelScope(shield=True) if cluster.backend == "trio" else nullcontext():
                    used.append(await coordinator.update_capabilities("g", "drained"))

    async def call(coordinator):
        with pytest.raises(gg.CoordinatorClosed):
            await gg.run_in_one(coordinator, "g", partial(job, coordinator), key="job")

    async def program():
        if cluster.backend == "trio":
            block = gg.open_coordinator("a", bind=":7946", seeds=HOSTS)
        else:
            block = gg.get_coordinator("gossip://?bind=:7946", "a", seeds=HOSTS)
        async with cluster.outliving(call, block) as coordinator:
            await coordinator.join_group("g", create=True)
            await cluster.sleep(20)

    run = cluster.network.run if cluster.backend == "trio" else cluster.network.run_asyncio
    cluster.processes.nursery.start_soon(run, "a", program)
    await trio.sleep(10)
    await cluster.start("b", partial(cluster.one, key="job"), wait=30)
    assert (cluster.starts, cluster.overlaps, used) == (["a", "b"], 0, [] if is_late else [True])
    assert sum("drain_timeout" in line for line in warnings_in(caplog)) == is_late


@pytest.mark.long
async def test_hung_cleanup_blocks_the_job_and_is_logged_hourly(cluster, autojump_clock, caplog):
    await cluster.start("a", partial(cluster.one, cleanup=1.5 * WARN_INTERVAL), config=SLOW, wait=1)
    await cluster.start("b", idle, config=SLOW)
    await cluster.start("c", cluster.one, config=SLOW)
    cluster.coordinators["c"]._leave("g", "a")
    await trio.sleep(1.4 * WARN_INTERVAL)
    assert cluster.starts == ["a"]
    assert sum("has not ended" in line for line in warnings_in(caplog)) == 2
    await trio.sleep(0.2 * WARN_INTERVAL)
    assert (cluster.starts, cluster.overlaps) == (["a", "c"], 0)


@pytest.mark.long
async def test_expired_lease_releases_a_job_that_does_not_end(cluster, autojump_clock):
    await cluster.start("a", partial(cluster.one, cleanup=100), lease=15)
    await cluster.start("b", cluster.one, wait=4)
    assert cluster.starts == ["a"]
    await trio.sleep(2)
    assert cluster.starts == ["a", "b"]


async def test_lease_outlasts_the_cleanup_of_a_cancelled_call(cluster, autojump_clock, caplog):
    async def renew(coordinator):
        while True:
            coordinator.renew_lease()
            await cluster.sleep(1)

    async def body(coordinator):
        await cluster.gather([partial(renew, coordinator), partial(cluster.one, coordinator, cleanup=8)])

    await cluster.start("a", body, lease=3)
    await cluster.start("b", cluster.one)
    cluster.processes.stop("a")
    await trio.sleep(12)
    assert (cluster.starts, cluster.overlaps, warnings_in(caplog)) == (["a", "b"], 0, [])


@pytest.mark.long
@pytest.mark.parametrize(("lease", "expiry"), [(6, 16), (20, 20)])
async def test_recent_cancellation_extends_a_lease_once(cluster, autojump_clock, lease, expiry):
    async def body(coordinator):
        if cluster.backend == "trio":
            with trio.move_on_after(4):
                await cluster.one(coordinator, cleanup=100)
        else:
            await asyncio.wait_for(cluster.one(coordinator, cleanup=100), 4)

    async def call_second(coordinator):
        await cluster.sleep(0.5)
        await cluster.one(coordinator)

    await cluster.start("a", body, lease=lease, wait=3)
    await cluster.start("b", call_second, wait=expiry - 4)
    assert cluster.starts == ["a"]
    await trio.sleep(2)
    assert cluster.starts == ["a", "b"]


@pytest.mark.long
async def test_restarted_only_seed_does_not_start_a_running_job(cluster, autojump_clock):
    await cluster.start("a", idle, seeds=["a"])
    await cluster.start("b", cluster.one, seeds=["a"])
    for _ in range(5):
        cluster.processes.stop("a")
        await trio.sleep(1)
        await cluster.start("a", cluster.one, seeds=["a"], wait=12)
    assert cluster.starts == ["b"]


async def test_new_shard_count_takes_over_after_the_old_one(cluster, autojump_clock, caplog):
    await cluster.start("a", partial(cluster.shards, count=8))
    await cluster.start("b", partial(cluster.shards, count=4), wait=20)
    assert cluster.shares() == {"a": 8}
    assert any("different shard count" in line for line in warnings_in(caplog))
    cluster.processes.stop("a")
    await trio.sleep(5)
    assert (cluster.shares(), cluster.overlaps) == ({"b": 4}, 0)


@pytest.mark.long
async def test_majority_runs_only_on_the_larger_side(cluster, autojump_clock, caplog):
    body = partial(cluster.one, majority=gg.Majority(of=3))
    await cluster.start("a", body, wait=30)
    assert cluster.starts == []
    assert any("needs 2 votes" in line for line in warnings_in(caplog))
    await cluster.start("b", body, wait=0)
    await cluster.start("c", body, wait=15)
    (first,) = cluster.starts
    cluster.network.partition({first})
    await trio.sleep(30)
    (second,) = cluster.shares()
    assert second != first
    assert cluster.overlaps == 0


@pytest.mark.long
async def test_majority_lease_is_released_on_stop(cluster, autojump_clock):
    for host in HOSTS:
        await cluster.start(host, partial(cluster.one, majority=gg.Majority(of=3)))
    await trio.sleep(5)
    cluster.processes.stop(cluster.starts[0])
    await trio.sleep(3)
    assert (len(cluster.starts), cluster.overlaps) == (2, 0)


async def test_mistyped_group_is_logged(cluster, autojump_clock, caplog):
    await cluster.start(
        "a", lambda coordinator: gg.run_in_one(coordinator, "G", partial(idle, None)), wait=11
    )
    (line,) = warnings_in(caplog)
    assert "'G'" in line
    assert "join_group" in line


async def test_claim_groups_are_hidden(cluster, autojump_clock):
    await cluster.start("a", idle)
    await cluster.start("b", cluster.shards)
    handle = cluster.coordinators["a"]._handle
    assert len(cluster.records("a")) == 1
    assert handle.snapshot.groups() == cluster.coordinators["a"].stats()["members"].keys() == {"g"}
    assert {event.group_id for event in handle.status.history[1] if isinstance(event, gg.GroupEvent)} == {"g"}
    with pytest.raises(gg.InvalidValue, match="reserved"):
        cluster.coordinators["a"]._create(CLAIM_GROUPS[0])
    with pytest.raises(gg.InvalidValue, match="reserved"):
        cluster.coordinators["a"].views(CLAIM_GROUPS[0])


async def test_lease_renewals_do_not_count_as_converged_changes(cluster, autojump_clock):
    await cluster.start("a", partial(cluster.one, majority=gg.Majority(of=1)), wait=20)
    before = cluster.coordinators["a"].stats()["convergence"]
    await trio.sleep(10)
    assert cluster.starts == ["a"]
    assert cluster.coordinators["a"].stats()["convergence"] == before


@pytest.mark.long
@pytest.mark.parametrize("kind", ["garbage", "another node's name"])
async def test_invalid_claim_is_ignored_and_logged(cluster, autojump_clock, caplog, kind):
    job = Job("g", b"")

    async def forge(coordinator):
        node_id = coordinator.node.node_id if kind == "garbage" else bytes(8)
        claim = b"\x93\x01\x02\x03" if kind == "garbage" else Claim(job.arguments, True, running=1).encode()
        coordinator._handle.send(
            Operation(Join(job.claim_group, job.record_name(node_id), claim, create=True))
        )

    await cluster.start("a", forge)
    await cluster.start("b", cluster.one)
    assert cluster.starts == ["b"]
    assert sum("invalid claim" in line for line in warnings_in(caplog)) == 1


async def test_removed_claim_is_restored(cluster, autojump_clock):
    await cluster.start("a", cluster.one)
    await cluster.start("b", idle)
    (name,) = cluster.records("b")
    cluster.coordinators["b"]._handle.send(Operation(Leave(Job("g", b"").claim_group, name)))
    await trio.sleep(5)
    assert (cluster.records("b"), cluster.starts) == ([name], ["a"])


@pytest.mark.parametrize(
    ("arguments", "why"),
    [
        ({"count": 0}, "count"),
        ({"count": None}, "count"),
        ({"count": "8"}, "count"),
        ({"count": 1025}, "1024"),
        ({"count": 257, "majority": gg.Majority(3)}, "256"),
        ({"majority": 3}, "Majority"),
        ({"key": 1.5}, "key"),
        ({"weight": 0}, "weight"),
        ({"weight": None}, "weight"),
        ({"limit": 0}, "limit"),
        ({"min_members": 1.5}, "min_members"),
        ({"min_members": 4, "majority": gg.Majority(3)}, "at most Majority.of"),
        ({"job": trio.sleep_forever}, "must take the shard"),
        ({"job": None}, "not callable"),
        ({"group_id": ""}, "group id"),
    ],
)
async def test_invalid_arguments_are_refused(autojump_clock, arguments, why):
    with SimulatedNetwork(1):
        async with gg.open_coordinator("a", seeds=()) as coordinator:
            with pytest.raises(gg.InvalidValue, match=why):
                await gg.run_shards(coordinator, **{"group_id": "g", "count": 4, "job": idle} | arguments)


@pytest.mark.parametrize(
    "values", [(0,), (32,), (True,), (3, 0.1), (3, "soon"), (3, 6, -1), (3, float("nan"))]
)
def test_invalid_majority_is_refused(values):
    with pytest.raises(gg.InvalidValue, match="Majority"):
        gg.Majority(*values)


def test_majority_accepts_durations_as_text():
    assert gg.Majority(3, "1m", "500ms") == gg.Majority(3, 60, 0.5)


@pytest.mark.long
async def test_waiting_for_new_voters_causes_no_warning(cluster, autojump_clock, caplog):
    for host in HOSTS:
        await cluster.start(host, partial(cluster.one, majority=gg.Majority(of=3, lease=30)), wait=8)
    await trio.sleep(30)
    assert (len(cluster.starts), warnings_in(caplog)) == (1, [])


@pytest.mark.parametrize("cluster", ["asyncio"], indirect=True)
async def test_hung_job_and_hung_callback_share_one_deadline(cluster, autojump_clock):
    async def body(coordinator):
        coordinator.watch_join_group("g", lambda event: cluster.work("a", "callback", cleanup=100))
        call = asyncio.create_task(cluster.one(coordinator, cleanup=100))
        while len(cluster.starts) < 2:
            await asyncio.sleep(1)
        began = trio.current_time()
        await coordinator.__aexit__()
        seconds.append(trio.current_time() - began)
        await asyncio.gather(call, return_exceptions=True)

    seconds = []
    await cluster.start("a", body, config=gg.Config.lan().but(drain_timeout=10))
    await cluster.start("b", lambda coordinator: cluster.sleep(0), wait=30)
    assert seconds == [pytest.approx(10 + gg.Config.lan().leave_timeout, abs=0.1)]


@pytest.mark.long
async def test_paced_job_takes_over_after_its_pace_without_overlap(cluster, autojump_clock, monkeypatch):
    monkeypatch.setattr(local_job, "UNPACED_CALLERS", 0)
    monkeypatch.setattr(local_job, "PACE_PER_CALLER", 5.0)
    for host in "ab":
        await cluster.start(host, cluster.shards, wait=30)
    assert cluster.shares() == {"a": 6, "b": 6}
    cluster.processes.stop("b")  # a steps at once, and b releases its shards after their cleanup
    await trio.sleep(4)
    assert cluster.shares() == {"a": 6}
    await trio.sleep(1.5)
    assert (cluster.shares(), cluster.overlaps) == ({"a": 12}, 0)


async def test_joins_do_not_hide_a_hang_from_the_lease(cluster, autojump_clock):
    async def renew_and_join(coordinator):
        for turn in range(1000):
            if turn < 10:
                coordinator.renew_lease()
            await coordinator.join_group(f"room-{turn}", create=True)
            await cluster.sleep(1)

    def body(coordinator):
        return cluster.gather([partial(renew_and_join, coordinator), partial(cluster.one, coordinator)])

    await cluster.start("a", body, wait=8, lease=5)
    await cluster.start("b", cluster.one, wait=4)
    assert cluster.shares() == {"a": 1}
    await trio.sleep(15)
    assert cluster.shares() == {"b": 1}
