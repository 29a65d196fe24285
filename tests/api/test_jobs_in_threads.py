"""`start_in_one` and `start_shards` run jobs in threads, on real sockets."""

from __future__ import annotations

import asyncio
import threading
import uuid
from concurrent.futures import CancelledError
from contextlib import ExitStack
from functools import partial

import pytest

import gossipgroups as gg
from tests.support.waiting import LIMIT, wait_until


@pytest.fixture
def member():
    """Return a function that starts a member of "g" in a private cluster."""
    url = f"gossip:///{uuid.uuid4().hex}"
    with ExitStack() as stack:

        def start(name):
            coordinator = stack.enter_context(gg.get_coordinator(url, name))
            coordinator.join_group("g", create=True).get(LIMIT)
            return coordinator

        yield start


def test_result_and_exception_reach_get(member):
    coordinator = member("a")
    assert gg.start_in_one(coordinator, "g", lambda stop: 17).get(LIMIT) == 17
    job = gg.start_in_one(coordinator, "g", lambda stop: 1 / 0, key=uuid.uuid4())
    with pytest.raises(ZeroDivisionError):
        job.get(LIMIT)
    assert job.done()


def test_shards_are_handed_over_without_overlap(member):
    locks = [threading.Lock() for _ in range(6)]
    owners = {}

    def consume(name, shard, stop):
        assert locks[shard].acquire(blocking=False)
        owners[shard] = name
        stop.wait()
        del owners[shard]
        locks[shard].release()

    a, b = member("a"), member("b")
    first = gg.start_shards(a, "g", 6, partial(consume, "a"))
    wait_until(lambda: len(owners) == 6)
    with gg.start_shards(b, "g", 6, partial(consume, "b")) as second:
        wait_until(lambda: sorted(owners.values()) == list("aaabbb"), lambda: owners)
        a.stop()
        assert "a" not in list(owners.values())
        wait_until(lambda: list(owners.values()) == ["b"] * 6, lambda: owners)
    assert owners == {}
    with pytest.raises(gg.CoordinatorClosed):
        first.get(LIMIT)
    with pytest.raises(CancelledError):
        second.get(0)


def test_cleanup_can_use_the_stopping_coordinator(member):
    coordinator, started, results = member("a"), threading.Event(), []

    def job(stop):
        started.set()
        stop.wait()
        results.append(coordinator.update_capabilities("g", "drained").get(LIMIT))

    background = gg.start_in_one(coordinator, "g", job)
    assert started.wait(LIMIT)
    with pytest.raises(TimeoutError):
        background.get(0)
    coordinator.stop()
    assert results == [True]


def test_job_that_stops_its_own_coordinator_is_not_waited_for(member, caplog):
    coordinator = member("a")
    with pytest.raises(gg.CoordinatorClosed):
        gg.start_in_one(coordinator, "g", lambda stop: coordinator.stop()).get(LIMIT)
    assert "blocks the thread that runs them" in caplog.text


def test_blocking_stop_in_asyncio_does_not_wait_for_tasks_that_it_blocks(member, caplog):
    async def main():
        coordinator, started = member("a"), asyncio.Event()

        async def job():
            started.set()
            await asyncio.sleep(LIMIT)

        call = asyncio.create_task(gg.run_in_one(coordinator, "g", job))
        await started.wait()
        coordinator.stop()
        with pytest.raises(gg.CoordinatorClosed):
            await call

    asyncio.run(main())
    assert "blocks the thread that runs them" in caplog.text


def test_refusal_is_logged_because_nobody_may_call_get(member, caplog):
    coordinator = member("a")
    with gg.start_shards(coordinator, "g", 2, lambda shard, stop: stop.wait()):
        refused = gg.start_shards(coordinator, "g", 3, lambda shard, stop: None)
        wait_until(refused.done)
    assert "already offered" in caplog.text


def test_async_function_and_unstarted_coordinator_are_refused(member):
    with pytest.raises(gg.InvalidValue, match="run_in_one"):
        gg.start_in_one(member("a"), "g", asyncio.sleep)
    with pytest.raises(gg.CoordinatorClosed, match="not started"):
        gg.start_in_one(gg.get_coordinator("gossip://", "b"), "g", print)
