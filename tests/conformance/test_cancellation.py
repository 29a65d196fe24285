"""However a program ends, its callbacks, handlers and jobs are cancelled, clean up, and then it leaves."""

import asyncio
import signal
import sys
from contextlib import suppress
from functools import partial

import pytest

import gossipgroups as gg
from tests.conformance.hosts import CONFIG, Asyncio, EventLoop, Host, on
from tests.support.waiting import LIMIT, wait_until

COPIES = 4
"""How many calls run at once. asyncio cancels them in an arbitrary order."""
CLEANUP = 0.05
"""Seconds. Longer than a stop that does not wait for the cleanup."""


@pytest.fixture
def peer():
    """A coordinator that outlives the program. `reasons` lists why members have left "g"."""
    with gg.get_coordinator("gossip://", "peer", seeds=(), config=CONFIG) as coordinator:
        coordinator.reasons = []
        coordinator.watch_leave_group("g", lambda event: coordinator.reasons.append(event.reason))
        yield coordinator


@pytest.fixture
def _exit_on_sigterm():
    previous = signal.signal(signal.SIGTERM, lambda *_: sys.exit(3))
    yield
    signal.signal(signal.SIGTERM, previous)


async def receive_signal():
    signal.raise_signal(signal.SIGTERM)


async def start_work(host, member, work, function, copies=1, group="g"):
    """Join a group, and have the coordinator call `function()` as a callback, a handler or a job."""

    def call_handler():
        started.append(True)
        return function() if len(started) <= copies else None

    async def ask_until_started():
        """A stop cancels a handler only after its request has expired."""
        while (await member.ask(group, "t", timeout=0.1)).failed and len(started) < copies:
            pass

    started = []
    if work == "callback":
        for _ in range(copies):
            member.watch_join_group(group, lambda event: function())
    await member.join_group(group, create=True)
    if work == "handler":
        member.answer(group, "t", lambda sender, value: call_handler())
        for _ in range(copies):
            host.spawn(ask_until_started)
    if work == "job":
        host.spawn(host.run_shards, member, group, copies, lambda shard: function())


class Program:
    """Runs work that has a slow cleanup, in a coordinator that is a member of "g"."""

    def __init__(self, host, work, peer):
        self._host, self._work, self._peer = host, work, peer
        self.member = None
        self._steps = []
        self._members_at_exit = None

    async def run(self, then=None):
        """End the block with `then()` once the work is running, or else wait in it to be cancelled."""
        host = self._host
        try:
            async with host.open("a", seeds=[self._peer.node.address]) as a:
                self.member = a
                if then is None and self._work == "job":  # the usual shape of a program with one job
                    await a.join_group("g", create=True)
                    await host.run_shards(a, "g", COPIES, lambda shard: self._work_and_clean_up())
                await start_work(host, a, self._work, self._work_and_clean_up, COPIES)
                await self.working()
                await (then or host.forever)()
        finally:
            self._steps.append("exited")
            self._members_at_exit = self._peer.get_members("g").get(LIMIT)

    async def working(self):
        await self._host.until(lambda: len(self._steps) >= COPIES)

    def assert_orderly_end(self):
        assert self._steps == ["working"] * COPIES + ["cleaned up"] * COPIES + ["exited"]
        assert self._members_at_exit == set()
        wait_until(lambda: self._peer.reasons)
        assert self._peer.reasons == ["left"]
        assert {node.name: node.status for node in self._peer.nodes()}["a"] is gg.Status.LEFT

    async def _work_and_clean_up(self):
        try:
            self._steps.append("working")
            await self._host.forever()
        finally:
            with self._host.shield():
                await self._host.sleep(CLEANUP)
                self._steps.append("cleaned up")


@on(Host)
async def test_end_of_the_block_waits_for_cleanup(host, work, peer):
    program = Program(host, work, peer)
    await program.run(then=partial(host.sleep, 0))
    program.assert_orderly_end()


@on(Host)
async def test_cancelled_block_waits_for_cleanup(host, work, peer):
    program = Program(host, work, peer)
    task = host.spawn(program.run)
    await program.working()
    task.cancel()  # in trio and anyio, this cancels a scope, and hence every later wait
    await task.result()
    assert task.cancelled
    program.assert_orderly_end()


@on(Asyncio)
async def test_repeatedly_cancelled_block_waits_for_cleanup(host, work, peer):
    program = Program(host, work, peer)
    task = asyncio.create_task(program.run())
    await program.working()
    await host.until(lambda: not task.cancel())
    assert task.cancelled()
    program.assert_orderly_end()


@pytest.mark.usefixtures("_exit_on_sigterm")
@on(Host)
def test_system_exit_in_the_block_waits_for_cleanup(host, work, peer):
    program = Program(host, work, peer)
    with pytest.raises(SystemExit, match="3"):
        host.run(partial(program.run, then=receive_signal))
    program.assert_orderly_end()


@pytest.mark.usefixtures("_exit_on_sigterm")
@on(EventLoop)
def test_system_exit_in_other_work_waits_for_cleanup(host, work, peer):
    async def start_another():
        await start_work(host, program.member, work, receive_signal, group="other")
        await host.forever()

    program = Program(host, work, peer)
    with pytest.raises(SystemExit, match="3"):
        host.run(partial(program.run, then=start_another))
    program.assert_orderly_end()


@pytest.mark.usefixtures("_exit_on_sigterm")
@on(Asyncio)
def test_system_exit_in_the_event_loop_waits_for_cleanup(host, work, peer):
    """The usual place for a signal to arrive. The loop ends, and then every task is cancelled at once."""

    async def send_signal():
        await program.working()
        asyncio.get_running_loop().call_soon(signal.raise_signal, signal.SIGTERM)

    async def main():
        host.spawn(send_signal)
        await program.run()

    program = Program(host, work, peer)
    with pytest.raises(SystemExit, match="3"):
        host.run(main)
    program.assert_orderly_end()


@pytest.mark.long
@on(Asyncio)
async def test_discarded_cancellation_is_repeated_but_slow_cleanup_is_not_interrupted(host):
    """All kinds of work run together, because the repetition takes a second."""

    async def outlast_the_repetition():
        await host.until(lambda: sum(step == "cancelled again" for step in steps) == len(host.cancels))
        await asyncio.sleep(CLEANUP)
        steps.append("cleaned up")

    async def discard():
        with suppress(asyncio.CancelledError):
            steps.append("working")
            await host.forever()
        try:
            await host.forever()
        except asyncio.CancelledError:
            steps.append("cancelled again")
            raise

    async def clean_up_in_finally():
        try:
            steps.append("working")
            await host.forever()
        finally:
            await outlast_the_repetition()

    async def clean_up_in_except():
        try:
            steps.append("working")
            await host.forever()
        except asyncio.CancelledError:
            await outlast_the_repetition()
            raise

    steps = []
    async with host.open("a", config=CONFIG.but(drain_timeout=0.01)) as a:
        for function in (discard, clean_up_in_finally, clean_up_in_except):
            for work in host.cancels:
                await start_work(host, a, work, function, group=f"{work} {function.__name__}")
        await host.until(lambda: len(steps) == 9)
    await host.until(lambda: len(steps) == 18)
    assert steps[9:] == ["cancelled again"] * 3 + ["cleaned up"] * 6


async def during_own_timeout(ready):
    with suppress(TimeoutError):
        async with asyncio.timeout(0):
            try:
                await asyncio.sleep(LIMIT)
            finally:
                ready.set()
                await asyncio.sleep(LIMIT)


async def after_discarded_cancellation(ready):
    asyncio.current_task().cancel()
    with suppress(asyncio.CancelledError):  # this leaves `Task.cancelling` at 1
        await asyncio.sleep(LIMIT)
    ready.set()
    await asyncio.sleep(LIMIT)


@pytest.mark.parametrize("step", [during_own_timeout, after_discarded_cancellation])
@on(Asyncio)
async def test_work_is_cancelled_although_it_has_cancelled_itself(host, work, step):
    async def function():
        await step(ready)
        steps.append("continued")

    steps, ready = [], asyncio.Event()
    async with host.open("a") as a:
        await start_work(host, a, work, function)
        await ready.wait()
    assert steps == []
