"""The steps of SIGTERM, in each kind of simulated program. tests/api/test_termination.py has real ones."""

import asyncio
import time
from contextlib import contextmanager, suppress
from functools import partial

import pytest
import trio

import gossipgroups as gg
from gossipgroups.testing import Schedule, Stop, Wait

BACKENDS = ("asyncio", "trio", "threads")


class Program:
    """Runs one shard until the stop, and notes each event with its host and time."""

    def __init__(self, *, cleanup=0.0, job_cleanup=1.0, share=lambda: None):
        self.cleanup, self.job_cleanup, self.share = cleanup, job_cleanup, share
        self.events = []

    def note(self, host, event):
        self.events.append((host, event, time.monotonic()))

    def of(self, host):
        return {event: at for one, event, at in self.events if one == host}

    @contextmanager
    def unwinding(self, host):
        try:
            yield
        except BaseException as error:
            self.note(host, type(error).__name__)
            raise
        self.note(host, "went on")

    async def asyncio(self, host):
        async def job(shard):
            try:
                await asyncio.Event().wait()
            finally:
                self.note(host, "cancelled")
                await asyncio.sleep(self.job_cleanup)
                self.note(host, "job ended")

        async with gg.get_coordinator() as coordinator:
            await coordinator.join_group("g", create=True)
            try:
                with self.unwinding(host):
                    await gg.run_shards(coordinator, "g", 1, job, share=self.share())
            finally:
                await asyncio.sleep(self.cleanup)
                self.note(host, "unwound")

    async def trio(self, host):
        async def job(shard):
            try:
                await trio.sleep_forever()
            finally:
                self.note(host, "cancelled")
                with trio.CancelScope(shield=True):
                    await trio.sleep(self.job_cleanup)
                self.note(host, "job ended")

        async with gg.open_coordinator(host) as coordinator:
            await coordinator.join_group("g", create=True)
            try:
                with self.unwinding(host):
                    await gg.run_shards(coordinator, "g", 1, job, share=self.share())
            finally:
                with trio.CancelScope(shield=True):
                    await trio.sleep(self.cleanup)
                self.note(host, "unwound")

    def threads(self, host):
        def job(shard, stop):
            stop.wait()
            self.note(host, "cancelled")
            time.sleep(self.job_cleanup)
            self.note(host, "job ended")

        coordinator = gg.get_coordinator()
        coordinator.start()
        coordinator.join_group("g", create=True).get()
        try:
            with self.unwinding(host):
                gg.start_shards(coordinator, "g", 1, job, share=self.share()).get()
        finally:
            time.sleep(self.cleanup)
            self.note(host, "unwound")

    def stop(self, backend):
        """Stop a lone process, and return the time of each event, from the first."""
        Schedule(("a",), (Stop("a"), Wait(1))).play(getattr(self, backend), backend=backend, within=0)
        times = self.of("a")
        return {event: round(at - min(times.values())) for event, at in times.items()}


INTERRUPTIONS = {"asyncio": "CancelledError", "trio": "Cancelled", "threads": "SystemExit"}


@pytest.mark.parametrize("backend", BACKENDS)
def test_job_ends_before_the_program_is_interrupted_once(backend):
    times = Program(cleanup=9, job_cleanup=4).stop(backend)
    assert times == {"cancelled": 0, "job ended": 4, INTERRUPTIONS[backend]: 4, "unwound": 13}


@pytest.mark.parametrize("backend", BACKENDS)
def test_cleanup_that_sigterm_would_cut_short_fails_the_test(backend):
    with pytest.raises(AssertionError, match="on a did not exit within 10 s of being interrupted") as failure:
        Program(cleanup=11).stop(backend)
    assert "sleep(self.cleanup)" in "".join(failure.value.__notes__)


@pytest.mark.parametrize("backend", BACKENDS)
def test_share_waits_for_a_replacement_and_its_call_does_not_return(backend):
    waiting, plain = Program(share=partial(gg.Share, drain_wait=20)), Program(share=gg.Share)
    assert list(waiting.stop(backend)) == ["cancelled", "job ended", INTERRUPTIONS[backend], "unwound"]
    plain.stop(backend)
    # Each run has its own clock, which starts at the same time.
    assert waiting.of("a")["cancelled"] - plain.of("a")["cancelled"] == pytest.approx(20, abs=1.5)


def test_share_refuses_an_invalid_time():
    with pytest.raises(gg.InvalidValue, match="'drain_deadline'"):
        gg.Share(drain_deadline="soon")


@pytest.mark.parametrize("shards", [None, 4])
def test_draining_process_takes_no_other_job(shards):
    """Its `Share` keeps "a" in the first step for 30 s, in which the other job's owner stops."""
    starts = []

    async def other_job(host, shard=None):
        starts.append((host, time.monotonic()))
        await asyncio.Event().wait()

    async def program(host):
        async with gg.get_coordinator() as coordinator, asyncio.TaskGroup() as tasks:
            await coordinator.join_group("g", create=True)
            if host == "a":
                share = gg.Share(drain_wait=30)
                tasks.create_task(gg.run_shards(coordinator, "g", 1, asyncio.sleep, key="slow", share=share))
                await asyncio.sleep(3)
            job = partial(other_job, host)
            await (
                gg.run_shards(coordinator, "g", shards, job)
                if shards
                else gg.run_in_one(coordinator, "g", job)
            )

    def b_runs_something(up):
        before[:] = starts
        return any(host == "b" for host, _ in starts)

    before = []
    steps = Stop("a"), Wait(2), Stop("b"), Wait(20)
    Schedule(("a", "b"), steps).play(program, backend="asyncio", ready=b_runs_something, within=0)
    assert starts == before


def test_task_that_is_only_a_call_is_cancelled_with_the_block_and_others_get_an_error():
    calls = []

    async def program(host):
        async def wrapped():
            with suppress(gg.CoordinatorClosed):
                await gg.run_in_one(coordinator, "g", asyncio.Event().wait, key="wrapped")
            return "closed"

        async with gg.get_coordinator() as coordinator:
            await coordinator.join_group("g", create=True)
            calls.append(asyncio.create_task(gg.run_in_one(coordinator, "g", asyncio.Event().wait)))
            calls.append(asyncio.create_task(wrapped()))
            await asyncio.sleep(3)
        await asyncio.wait(calls)
        calls.append("went on")

    Schedule(("a",)).play(program, backend="asyncio", within=0)
    assert (calls[0].cancelled(), calls[1].result(), calls[2]) == (True, "closed", "went on")
