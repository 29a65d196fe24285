"""A schedule's recovery ends the waits of jobs that need an operator, and no other wait."""

import asyncio
from contextlib import contextmanager

import pytest
import trio

import gossipgroups as gg
from gossipgroups.testing import Crash, Partition, Schedule, Stop, Wait, history_of

pytestmark = pytest.mark.long

HOSTS = ("alpha", "beta", "gamma")
SHARDS = 3
LOSE_TWO = (Crash("alpha", silent=True), Crash("beta", silent=True))


def play(steps, backend="asyncio", within=15):
    """Require that each shard runs once at the end."""
    runs = set()
    sleep = trio.sleep if backend == "trio" else asyncio.sleep

    @contextmanager
    def running(host, shard):
        runs.add((host, shard))
        try:
            yield
        finally:
            runs.discard((host, shard))

    async def program(host):
        async def job(shard):
            with running(host, shard):
                await sleep(1e6)

        async with gg.open_coordinator(host) if backend == "trio" else gg.get_coordinator() as coordinator:
            await coordinator.join_group("workers", create=True)
            await gg.run_shards(coordinator, "workers", SHARDS, job)

    def blocking_program(host):
        def job(shard, stop):
            with running(host, shard):
                stop.wait()

        with gg.get_coordinator() as coordinator:
            coordinator.join_group("workers", create=True).get()
            gg.start_shards(coordinator, "workers", SHARDS, job).get()

    def every_shard_runs(up):
        return sorted(shard for host, shard in runs if host in up) == list(range(SHARDS))

    chosen = blocking_program if backend == "threads" else program
    Schedule(HOSTS, steps).play(chosen, backend=backend, after_calm=every_shard_runs, within=within)


@pytest.mark.parametrize("backend", ["asyncio", "trio", "threads"])
def test_jobs_run_again_after_most_machines_are_lost(backend):
    play(LOSE_TWO, backend)


@pytest.mark.parametrize(
    "steps",
    [
        (*LOSE_TWO, Wait(120)),
        (Crash("alpha", silent=True), Wait(0.7), Stop("beta")),
        (Partition({"gamma"}), Wait(30), Crash("alpha"), Stop("beta"), Wait(30)),
    ],
    ids=["long wait", "tie after a stop", "exits during a partition"],
)
def test_jobs_run_again_soon_after_any_exit(steps):
    play(steps)


def test_takeover_that_needs_no_operator_takes_its_real_time():
    steps = (Crash("alpha", silent=True),)
    with pytest.raises(AssertionError, match="every_shard_runs"):
        play(steps, within=15)
    play(steps, within=30)


def test_jobs_wait_until_the_recovery():
    with pytest.raises(AssertionError, match="every_shard_runs") as caught:
        play((*LOSE_TWO, Wait(120)), within=0)
    assert any("jobs wait" in getattr(entry, "text", "") for entry in history_of(caught.value).entries)
