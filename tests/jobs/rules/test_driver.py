"""The gossip loop's side of jobs, in virtual time: successive calls in one process, and cost."""

from contextlib import suppress
from functools import partial
from statistics import median

import pytest
import trio

from gossipgroups import Majority, open_coordinator, run_in_one, run_shards
from gossipgroups.jobs.rules.claimant import Claimant
from gossipgroups.testing import SimulatedNetwork
from sims.harness.coordinators import open_coordinators
from sims.harness.runs import Runs
from tests.support.waiting import eventually


@pytest.fixture
async def network():
    with SimulatedNetwork() as network:
        yield network


async def test_call_that_replaces_a_cancelled_one_waits_for_its_cleanup(network, autojump_clock):
    log = []

    async def job():
        log.append("start")
        try:
            await trio.sleep_forever()
        finally:
            with trio.CancelScope(shield=True):
                await trio.sleep(2)
            log.append("end")

    async def call(scope, replaced=None):
        if replaced is not None:
            replaced.cancel()
            await trio.lowlevel.checkpoint()  # the loop then gets the withdrawal and the offer in one turn
        with scope:
            await run_in_one(coordinator, "g", job)

    async with open_coordinator("a") as coordinator, trio.open_nursery() as nursery:
        await coordinator.join_group("g", create=True)
        first = trio.CancelScope()
        nursery.start_soon(call, first)
        await eventually(lambda: log)
        nursery.start_soon(call, trio.CancelScope(), first)
        await trio.sleep(5)
        assert log == ["start", "end", "start"]
        nursery.cancel_scope.cancel()


async def test_voter_waits_again_after_a_time_without_a_call(network, autojump_clock):
    """Another process may have taken its place, and made promises that are still in force."""
    majority, waits = Majority(of=1), []

    async def job(called_at):
        waits.append(trio.current_time() - called_at)
        raise KeyError

    async with open_coordinator("a") as coordinator:
        await coordinator.join_group("g", create=True)
        for _ in range(2):
            with suppress(KeyError):
                timed = partial(job, trio.current_time())
                await run_in_one(coordinator, "g", timed, majority=majority, retry=False)
            await trio.sleep(30)
    assert min(waits) > majority.lease + majority.cleanup


async def rule_steps(monkeypatch, members, keys, shards=None):
    """Return how often the rules run to start all jobs, while idle, and to replace a member that stops."""
    steps, running, step = [0], set(), Claimant.step

    def counted(*arguments):
        steps[-1] += 1
        step(*arguments)

    async def job(key, shard=0):
        assert (key, shard) not in running
        running.add((key, shard))
        try:
            await trio.sleep_forever()
        finally:
            running.remove((key, shard))

    async def member(name, task_status):
        async with open_coordinator(name) as coordinator, trio.open_nursery() as calls:
            await coordinator.join_group("g", create=True)
            task_status.started(calls.cancel_scope)
            await everyone_joined.wait()
            run = run_in_one if shards is None else partial(run_shards, count=shards)
            for key in range(keys):
                calls.start_soon(partial(run, coordinator, "g", job=partial(job, key), key=key, retry=False))

    everyone_joined = trio.Event()
    with monkeypatch.context() as patch:
        patch.setattr(Claimant, "step", counted)
        async with trio.open_nursery() as nursery:
            scopes = [await nursery.start(member, str(number)) for number in range(members)]
            for act in (everyone_joined.set, lambda: None, scopes[0].cancel):
                act()
                await trio.sleep(5)
                assert len(running) == keys * (shards or 1)
                steps.append(0)
            nursery.cancel_scope.cancel()
    return steps[:3]


@pytest.mark.long
@pytest.mark.usefixtures("untraced_test")
async def test_work_grows_linearly_with_the_keys(network, autojump_clock, monkeypatch):
    few, many = [await rule_steps(monkeypatch, 4, keys) for keys in (15, 150)]
    assert few[1] == many[1] == 0
    assert sum(many) < 12 * sum(few)


@pytest.mark.long
@pytest.mark.usefixtures("untraced_test")
async def test_rule_steps_do_not_grow_with_the_shards(network, autojump_clock, monkeypatch):
    few, many = [await rule_steps(monkeypatch, 4, 1, shards) for shards in (16, 1024)]
    assert many[1] == 0
    assert sum(many) < 2 * sum(few)


async def takeover_ratio(seed):
    """Return the time until a crashed member's shards run again, divided by the time until its leave."""
    hosts, leaves, runs = list("abcdefgh"), [], Runs()

    async def work(coordinator):
        await coordinator.join_group("g", create=True)
        coordinator.watch_leave_group("g", lambda event: leaves.append(trio.current_time()))
        await run_shards(coordinator, "g", 64, partial(runs.serve, coordinator.member_id))

    async with open_coordinators(seed, hosts) as cluster:
        for host in hosts:
            cluster.launch(host, work, seeds=hosts)
        await trio.sleep(5)
        crashed_at = trio.current_time()
        cluster.kill(hosts[seed])
        await trio.sleep(2)
        assert len(runs) == 64 + 8
        return (runs[-1].started - crashed_at) / (max(leaves) - crashed_at)


@pytest.mark.long
@pytest.mark.usefixtures("untraced_test")
async def test_takeover_typically_takes_less_than_three_leave_latencies(autojump_clock):
    assert median([await takeover_ratio(seed) for seed in range(5)]) < 3
