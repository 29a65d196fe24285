"""`start_in_one` and `start_shards` run jobs in threads, on real sockets."""

import asyncio
import subprocess
import sys
import threading
import uuid
from concurrent.futures import CancelledError
from functools import partial

import pytest

import gossipgroups as gg
from tests.support.blocking_members import open_members
from tests.support.waiting import LIMIT, wait_until


@pytest.fixture
def member():
    with open_members() as start:
        yield start


def test_get_times_out_while_the_job_runs_and_raises_after_its_block(member):
    with gg.start_in_one(member("a"), "g", lambda stop: stop.wait()) as job, pytest.raises(TimeoutError):
        job.get(0)
    with pytest.raises(CancelledError):
        job.get(0)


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


def test_thread_limit_ends_the_call_and_hands_over_its_shards(member, monkeypatch, caplog):
    start, running = threading.Thread.start, []

    def start_below_limit(thread):
        if thread.name == "gossipgroups-job-1":
            raise RuntimeError("can't start new thread")
        start(thread)

    def consume(name, shard, stop):
        running.append(name)
        stop.wait()
        running.remove(name)

    a, b = member("a"), member("b")
    with monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", start_below_limit)
        with pytest.raises(OSError, match="reduce the number of threads"):
            gg.start_shards(a, "g", 3, partial(consume, "a"), retry=False).get(LIMIT)
    assert running == []
    assert "raised BlockingIOError in shard 1" in caplog.text
    with gg.start_shards(b, "g", 3, partial(consume, "b")):
        wait_until(lambda: running == ["b"] * 3, lambda: running)


def test_sys_exit_in_a_job_is_logged(member, caplog):
    job = gg.start_in_one(member("a"), "g", lambda stop: sys.exit("no database"))
    wait_until(job.done)
    assert "raised SystemExit" in caplog.text


def test_wrapped_async_function_does_not_hold_shards_without_running(member):
    job = gg.start_shards(member("a"), "g", 1, lambda shard, stop: asyncio.sleep(shard), retry=False)
    wait_until(job.done)
    with pytest.raises(gg.InvalidValue, match="run_shards"):
        job.get(0)


def test_cleanup_that_stops_the_draining_coordinator_does_not_deadlock(member, caplog):
    coordinator, started = member("a"), threading.Event()

    def job(stop):
        started.set()
        stop.wait()
        coordinator.stop()

    with gg.start_in_one(coordinator, "g", job):
        assert started.wait(LIMIT)
        coordinator.stop()
    assert "drain_timeout" not in caplog.text
    assert "raised" not in caplog.text


def test_async_with_ends_normally_after_a_stop_during_its_drain():
    async def main():
        started = asyncio.Event()

        async def job():
            try:
                started.set()
                await asyncio.sleep(LIMIT)
            finally:
                coordinator.stop()  # as a signal handler might

        async with gg.get_coordinator(f"gossip:///{uuid.uuid4().hex}", "a") as coordinator:
            await coordinator.join_group("g", create=True)
            call = asyncio.create_task(gg.run_in_one(coordinator, "g", job))
            await started.wait()
        with pytest.raises(asyncio.CancelledError):
            await call

    asyncio.run(main())


def test_job_that_raises_is_offered_again(member, monkeypatch, caplog):
    monkeypatch.setattr("gossipgroups.jobs.rules.failures.FIRST_RETRY", 0.01)
    divisors = iter([0, 0, 1])
    assert gg.start_in_one(member("a"), "g", lambda stop: 1 / next(divisors)).get(LIMIT) == 1
    assert caplog.text.count("raised ZeroDivisionError") == 2


@pytest.mark.parametrize("error", [CancelledError, gg.CoordinatorClosed])
def test_cancel_and_stop_interrupt_the_backoff(member, monkeypatch, error):
    monkeypatch.setattr("gossipgroups.jobs.rules.failures.backoff", lambda *_, **__: waiting.set() or 1e6)
    coordinator, waiting = member("a"), threading.Event()
    job = gg.start_in_one(coordinator, "g", lambda stop: 1 / 0)
    assert waiting.wait(LIMIT)
    (job.cancel if error is CancelledError else coordinator.stop)()
    with pytest.raises(error):
        job.get(LIMIT)


@pytest.mark.long
def test_job_cleans_up_at_interpreter_exit():
    program = """
import threading, gossipgroups as gg
coordinator, started = gg.get_coordinator("gossip://", "a", seeds=()), threading.Event()
coordinator.start()
coordinator.join_group("g", create=True).get()
gg.start_in_one(coordinator, "g", lambda stop: (started.set(), stop.wait(), print("cleaned up")))
started.wait()
"""
    result = subprocess.run([sys.executable, "-c", program], capture_output=True, timeout=LIMIT, check=True)
    assert (result.stdout.strip(), result.stderr) == (b"cleaned up", b"")
