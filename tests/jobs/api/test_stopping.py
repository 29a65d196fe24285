"""A run that outlasts its coordinator's stop keeps its claim. The exit of a process is in `test_exit.py`."""

import asyncio
import errno
import threading
import uuid
from contextlib import ExitStack, suppress
from functools import partial
from math import inf

import pytest
import trio

import gossipgroups as gg
from gossipgroups.cli.query.local import find_nodes
from gossipgroups.runtime import lingering
from gossipgroups.testing import SimulatedNetwork
from sims.harness.coordinators import open_coordinators
from tests.jobs.api.simulated_cluster import HOSTS, Cluster, idle, warnings_in
from tests.support.waiting import LIMIT, address_of, eventually, free_port, wait_until

STOP_AT, DRAIN_TIMEOUT = 20, gg.Config.lan().drain_timeout


@pytest.fixture(params=["trio", "asyncio"])
async def cluster(request):
    async with open_coordinators(1, HOSTS) as processes:
        yield Cluster(request.param, processes, processes.network)


def opened(cluster, name="a", bind=":7946", **options):
    if cluster.backend == "trio":
        return gg.open_coordinator(name, bind=bind, seeds=HOSTS, **options)
    return gg.get_coordinator(f"gossip://?bind={bind}", name, seeds=HOSTS, **options)


class SlowStop:
    """A program on host "a" whose block ends after `STOP_AT` seconds, under a job. Its process stays."""

    def __init__(self, cluster, call, *, then=None, **options):
        self.cluster, self.call, self.then, self.options = cluster, call, then, options
        self.stopped_at = inf
        run = cluster.network.run if cluster.backend == "trio" else cluster.network.run_asyncio
        self.scope = trio.CancelScope()

        async def process():
            with self.scope:
                await run("a", self.program)

        cluster.processes.nursery.start_soon(process)

    async def program(self):
        async def call():
            while not hasattr(self, "member"):
                await self.cluster.sleep(0.1)
            with suppress(gg.CoordinatorClosed):
                await self.call(self.coordinator)

        await self.cluster.gather([call, self.block])

    async def block(self):
        clock = trio.lowlevel.current_clock().current_time
        async with opened(self.cluster, **self.options) as self.coordinator:
            await self.coordinator.join_group("g", create=True)
            self.member = await self.coordinator.membership("g", member_id="hosted").__aenter__()
            while clock() < STOP_AT:
                self.coordinator.renew_lease()
                await self.cluster.sleep(min(1, STOP_AT - clock()))
        self.stopped_at = clock()
        if self.then is not None:
            await self.then()
        await self.cluster.sleep(1e6)


def slow_job(cluster, cleanup=30, **options):
    return partial(cluster.one, key="job", cleanup=cleanup, **options)


async def start_successor(cluster):
    await trio.sleep_until(10)
    await cluster.start("b", slow_job(cluster, 0), wait=0)


def status_of_a(cluster):
    return [node.status.name for node in cluster.coordinators["b"].nodes() if node.name == "a"]


async def test_stop_returns_and_the_successor_starts_when_the_run_ends(cluster, autojump_clock, caplog):
    a, reasons = SlowStop(cluster, slow_job(cluster)), {}
    await start_successor(cluster)
    await trio.sleep(5)
    cluster.coordinators["b"].watch_leave_group(
        "g", lambda left: reasons.update({left.member_id: left.reason})
    )

    await trio.sleep_until(STOP_AT + DRAIN_TIMEOUT + 0.5)
    assert a.stopped_at == pytest.approx(STOP_AT + DRAIN_TIMEOUT, abs=0.2)
    assert (a.coordinator.phase, a.member.reason) == ("stopped", "stopped")
    assert reasons == {"a": "left", "hosted": "left"}

    await trio.sleep_until(STOP_AT + 29.9)
    assert (cluster.starts, status_of_a(cluster)) == (["a"], ["ALIVE"])
    await trio.sleep(0.4)
    assert (cluster.starts, cluster.overlaps, status_of_a(cluster)) == (["a", "b"], 0, ["LEFT"])
    assert sum("No successor starts until they end" in line for line in warnings_in(caplog)) == 1
    assert not lingering._ports


async def test_stopped_coordinator_refuses_calls_while_its_node_lingers(cluster, autojump_clock):
    refused = []

    async def use():
        await a.coordinator.wait_stopped()
        for call in (
            lambda: a.coordinator.join_group("g"),
            lambda: a.coordinator.ask("g", "topic"),
            lambda: gg.run_in_one(a.coordinator, "g", partial(cluster.work, "a"), key="other"),
        ):
            with pytest.raises(gg.CoordinatorClosed):
                await call()
            refused.append(cluster.shares()["a"])

    a = SlowStop(cluster, slow_job(cluster), then=use)
    await trio.sleep_until(STOP_AT + DRAIN_TIMEOUT + 1)
    assert refused == [1, 1, 1]


async def test_only_the_unfinished_shard_stays(cluster, autojump_clock):
    def call(coordinator):
        return gg.run_shards(
            coordinator, "g", 4, lambda shard: cluster.work("a", shard, cleanup=30 if shard == 2 else 0)
        )

    SlowStop(cluster, call)
    await trio.sleep_until(STOP_AT + 1)
    await cluster.start("b", partial(cluster.shards, count=4), wait=20)
    assert cluster.running == {0: ["b"], 1: ["b"], 2: ["a"], 3: ["b"]}
    await trio.sleep_until(STOP_AT + 30.3)
    assert (cluster.shares(), cluster.overlaps) == ({"b": 4}, 0)


async def test_crash_of_a_lingering_process_releases_the_run(cluster, autojump_clock):
    SlowStop(cluster, slow_job(cluster, 1000))
    await start_successor(cluster)
    await trio.sleep_until(STOP_AT + 60)
    assert cluster.starts == ["a"]
    cluster.network.crash("a")
    await trio.sleep(3)
    assert (cluster.starts, cluster.overlaps) == (["a", "b"], 0)


async def test_process_that_exits_right_after_the_run_releases_it(cluster, autojump_clock):
    a = SlowStop(cluster, slow_job(cluster))
    await start_successor(cluster)
    await trio.sleep_until(STOP_AT + DRAIN_TIMEOUT + 1)
    a.scope.cancel()
    await trio.sleep_until(STOP_AT + 33)
    assert (cluster.starts, cluster.overlaps) == (["a", "b"], 0)


async def test_expiry_of_the_membership_lease_gives_the_run_up(cluster, autojump_clock, caplog):
    SlowStop(cluster, slow_job(cluster, 100), lease=8)
    await start_successor(cluster)
    await trio.sleep_until(STOP_AT + DRAIN_TIMEOUT + 6)
    assert cluster.starts == ["a"]
    await trio.sleep(2.5)
    assert (cluster.starts, status_of_a(cluster)) == (["a", "b"], ["LEFT"])
    assert "this process exits or its lease expires" in caplog.text
    assert "is giving up its unfinished jobs" in caplog.text


@pytest.mark.long
async def test_majority_job_moves_when_the_run_ends(cluster, autojump_clock):
    majority = gg.Majority(of=3, lease=6, cleanup=1)
    SlowStop(cluster, slow_job(cluster, majority=majority))
    await trio.sleep(5)
    for host in "bc":
        await cluster.start(host, slow_job(cluster, 0, majority=majority), wait=0)
    await trio.sleep_until(STOP_AT + 29.9)
    assert cluster.starts == ["a"]
    await trio.sleep(1.5)
    assert (len(cluster.starts), cluster.overlaps, status_of_a(cluster)) == (2, 0, ["LEFT"])


@pytest.mark.parametrize("bind", [":7946", ":0"])
async def test_restart_under_the_same_id_waits_for_the_old_run(cluster, autojump_clock, caplog, bind):
    async def restart():
        async with opened(cluster, bind=bind) as coordinator:
            await coordinator.join_group("g")
            await slow_job(cluster, 0)(coordinator)

    await cluster.start("b", idle, wait=0)
    SlowStop(cluster, slow_job(cluster, DRAIN_TIMEOUT + 4.9), then=restart)
    await trio.sleep_until(STOP_AT + 30)
    assert (cluster.starts, cluster.overlaps) == (["a", "a"], 0)
    assert ("is waiting for" in caplog.text) == (bind == ":7946")


async def test_start_says_who_has_its_port_after_the_join_timeout(cluster, autojump_clock):
    errors = []

    async def restart():
        with pytest.raises(OSError, match="stopped coordinator 'a' keeps that port") as caught:
            async with opened(cluster, "next"):
                pass
        errors.append(caught.value.errno)

    SlowStop(cluster, slow_job(cluster), then=restart)
    await trio.sleep_until(STOP_AT + DRAIN_TIMEOUT + 6)
    assert errors == [errno.EADDRINUSE]


async def test_simulated_process_of_threads_exits_under_a_hung_job(autojump_clock):
    starts = []

    def job(name, stop):
        starts.append((name, trio_clock()))
        (threading.Event() if name == "a" else stop).wait()

    def program(name, seconds):
        with gg.get_coordinator("gossip://a,b?bind=:7946", name) as coordinator:
            coordinator.join_group("g", create=True).get()
            gg.start_in_one(coordinator, "g", partial(job, name), key="job")
            threading.Event().wait(seconds)
        threading.Event().wait(20)

    trio_clock = autojump_clock.current_time
    with SimulatedNetwork(1, hosts=["a", "b"]) as network:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(network.run_threads, "a", program, "a", STOP_AT)
            await trio.sleep(10)
            nursery.start_soon(network.run_threads, "b", program, "b", 60)
    exited_at = STOP_AT + DRAIN_TIMEOUT + 20
    assert [name for name, _ in starts] == ["a", "b"]
    assert exited_at < starts[1][1] < exited_at + 6


# Real sockets and threads.

CONFIG = gg.Config.local().but(drain_timeout=0.05, leave_timeout=LIMIT)


class Batch:
    """A job for threads whose first run goes on until `finish` is set."""

    def __init__(self):
        self.steps, self.finish = [], threading.Event()

    def __call__(self, stop):
        self.steps.append("start")
        (stop if len(self.steps) > 1 else self.finish).wait()
        self.steps.append("end")

    def offer(self, coordinator):
        return gg.start_in_one(coordinator, "g", self, key="job")


@pytest.fixture
def batch():
    batch = Batch()
    yield batch
    batch.finish.set()


def join_and_offer(coordinator, batch):
    coordinator.join_group("g", create=True).get(LIMIT)
    return batch.offer(coordinator)


def let_a_successor_start(coordinator):
    """Return once a job that is offered now has run, as an unclaimed one would have by then."""
    gg.start_in_one(coordinator, "g", lambda stop: None, key="witness").get(LIMIT)


@pytest.mark.long
def test_restarted_coordinator_finds_its_old_node_and_waits_for_its_run(batch):
    name = uuid.uuid4().hex
    coordinator = gg.get_coordinator(f"gossip:///{name}", "a", config=CONFIG)
    with coordinator:
        first = join_and_offer(coordinator, batch)
        wait_until(lambda: batch.steps)
    assert [node.name for node in find_nodes()[0] if node.cluster == name] == ["a"]
    with coordinator, join_and_offer(coordinator, batch):
        let_a_successor_start(coordinator)
        assert batch.steps == ["start"]
        batch.finish.set()
        wait_until(lambda: batch.steps == ["start", "end", "start"])
    with pytest.raises(gg.CoordinatorClosed):
        first.get(LIMIT)
    wait_until(lambda: not [node for node in find_nodes()[0] if node.cluster == name])


@pytest.mark.long
def test_restart_on_a_fixed_port_waits_for_the_old_run(batch, caplog):
    url = f"gossip:///{uuid.uuid4().hex}?bind=127.0.0.1:{free_port()}&join_timeout={LIMIT:g}"
    coordinator = gg.get_coordinator(url, "a", config=CONFIG)
    with coordinator:
        join_and_offer(coordinator, batch)
        wait_until(lambda: batch.steps)

    def finish_during_the_wait():
        wait_until(lambda: "is waiting for 127.0.0.1" in caplog.text)
        batch.finish.set()

    threading.Thread(target=finish_during_the_wait, daemon=True).start()
    with coordinator:
        assert batch.steps == ["start", "end"]


@pytest.mark.long
def test_blocking_stop_in_the_loop_of_a_job_keeps_its_claim():
    url, steps = f"gossip:///{uuid.uuid4().hex}", []

    async def job():
        steps.append("start")
        try:
            await asyncio.Event().wait()
        finally:
            steps.append("end")

    async def main(a, b):
        call = asyncio.create_task(gg.run_in_one(a, "g", job, key="job"))
        while not steps:
            await asyncio.sleep(0.01)
        successor = gg.start_in_one(b, "g", lambda stop: steps.append("successor"), key="job")
        a.stop()
        let_a_successor_start(b)
        with pytest.raises(gg.CoordinatorClosed):
            await call
        return successor

    with ExitStack() as stack:
        a, b = (stack.enter_context(gg.get_coordinator(url, name, config=CONFIG)) for name in "ab")
        for coordinator in (a, b):
            coordinator.join_group("g", create=True).get(LIMIT)
        asyncio.run(main(a, b)).get(LIMIT)
    assert steps == ["start", "end", "successor"]


@pytest.fixture
def peer():
    with gg.get_coordinator("gossip:///stopping", "b", seeds=(), config=CONFIG) as peer:
        yield peer


def open_beside(peer, isolation):
    return gg.open_coordinator(
        "a", seeds=address_of(peer), cluster="stopping", config=CONFIG, isolation=isolation
    )


@pytest.mark.long
@pytest.mark.parametrize("isolation", ["thread", "task"])
def test_trio_block_ends_before_its_run_and_the_node_leaves_after_it(peer, batch, isolation):
    async def call(coordinator):
        await gg.run_in_one(coordinator, "g", partial(gg.to_thread_and_wait, batch, None), key="job")

    async def main():
        async with trio.open_nursery() as nursery:
            async with open_beside(peer, isolation) as coordinator:
                await coordinator.join_group("g", create=True)
                nursery.start_soon(call, coordinator)
                await eventually(lambda: batch.steps)
            await trio.to_thread.run_sync(join_and_offer, peer, batch)
            await trio.to_thread.run_sync(let_a_successor_start, peer)
            steps = batch.steps.copy()
            batch.finish.set()
        return steps

    assert trio.run(main) == ["start"]
    wait_until(lambda: batch.steps == ["start", "end", "start"])
    wait_until(lambda: [node.status.name for node in peer.nodes() if node.name == "a"] == ["LEFT"])


@pytest.mark.long
def test_node_in_a_task_does_not_hold_up_the_end_of_its_trio_run(peer, batch):
    async def main():
        async with open_beside(peer, "task") as coordinator:
            await coordinator.join_group("g", create=True)
            batch.offer(coordinator)
            await eventually(lambda: batch.steps)
        return coordinator

    assert trio.run(main)._handle.node_ended.done()
    assert batch.steps == ["start"]
