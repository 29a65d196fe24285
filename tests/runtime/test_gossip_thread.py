"""The gossip thread survives its process's troubles, and jobs stay safe if it does not."""

import asyncio
import socket
import threading
from contextlib import ExitStack, contextmanager

import pytest
import trio

import gossipgroups as gg
from gossipgroups.process import thread
from gossipgroups.process.loop import Loop
from tests.support.waiting import LIMIT, free_port, wait_until

URL = "gossip:///gossip-thread?preset=local"
MAJORITY = gg.Majority(of=1, lease=0.6, cleanup=0.1)


@contextmanager
def thread_limit(monkeypatch):
    """Refuse new threads, and occupy each of trio's workers as soon as it is idle."""
    released, refused = threading.Event(), []

    def refuse(self):
        refused.append(thread.is_current())
        raise RuntimeError("can't start new thread")

    def take_workers():
        while not released.is_set():  # after the release, no refusal would end this loop
            try:
                trio.lowlevel.start_thread_soon(released.wait, lambda outcome: None)
            except RuntimeError:
                refused.pop()
                return

    def step_guest(loop, step, original=Loop._step_guest):
        take_workers()
        original(loop, step)

    with monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", refuse)
        patch.setattr(Loop, "_step_guest", step_guest)
        try:
            yield refused
        finally:
            released.set()


def test_coordinators_work_during_and_after_a_thread_limit(monkeypatch):
    with gg.get_coordinator(URL, "a") as a, gg.get_coordinator(URL, "b", lease=0.3) as b:
        with thread_limit(monkeypatch) as refused:
            b.join_group("workers", create=True).get(LIMIT)
            # The lease is a trio task, so its expiry shows that trio still runs.
            wait_until(lambda: any(refused) and not b.get_members("workers").get(LIMIT))
        assert a.join_group("workers").get(LIMIT)
        assert (a.phase, b.phase) == ("running", "running")


def test_crash_of_the_thread_releases_the_ports(monkeypatch):
    port = free_port()
    coordinator = gg.get_coordinator(f"{URL}&bind=127.0.0.1:{port}&listener_port={port}", "a")
    earlier = set(threading.enumerate())
    coordinator.start()
    (callbacks,) = (
        one for one in set(threading.enumerate()) - earlier if one.name == "gossipgroups-callbacks"
    )
    socket.create_connection(("127.0.0.1", port)).close()
    crash = f"{__name__}.Loop._run_round"
    monkeypatch.setattr(crash, lambda *_: 1 / 0)
    with pytest.raises(gg.CoordinatorClosed, match="ZeroDivisionError"):
        coordinator.wait_stopped().get(LIMIT)
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection(("127.0.0.1", port))
    with socket.socket(type=socket.SOCK_DGRAM) as successor:
        successor.bind(("127.0.0.1", port))
    callbacks.join(LIMIT)
    assert not callbacks.is_alive()


def test_seeds_are_read_outside_the_gossip_thread():
    class LazyQuery:
        def __iter__(self):
            in_gossip_thread.append(thread.is_current())
            return iter([str(seed.node.address)])

    in_gossip_thread = []
    with gg.get_coordinator(URL, "a") as seed, gg.get_coordinator(URL, "b", seeds=LazyQuery):
        assert set(in_gossip_thread) == {False}


@contextmanager
def blocked_gossip_thread():
    released = threading.Event()
    thread._current._loop.call(released.wait)
    try:
        yield
    finally:
        released.set()


class Runs:
    def __init__(self):
        self.began = self.ended = 0

    @contextmanager
    def run(self):
        self.began += 1
        try:
            yield
        finally:
            self.ended += 1

    def check(self):
        wait_until(lambda: self.began > self.ended, "the job starts")
        with blocked_gossip_thread():
            wait_until(lambda: self.began == self.ended, "the job is cancelled")
        wait_until(lambda: self.began > self.ended, "the job starts again")


def test_lease_ends_in_threads_while_the_gossip_thread_is_blocked():
    def job(stop):
        with runs.run():
            stop.wait()

    runs = Runs()
    with ExitStack() as stack:
        coordinator = stack.enter_context(gg.get_coordinator(URL, "a"))
        coordinator.join_group("workers", create=True)
        stack.enter_context(gg.start_in_one(coordinator, "workers", job, majority=MAJORITY))
        runs.check()


def test_lease_ends_in_asyncio_while_the_gossip_thread_is_blocked():
    async def job():
        with runs.run():
            await asyncio.Event().wait()

    async def main():
        async with gg.get_coordinator(URL, "a") as coordinator, asyncio.TaskGroup() as tasks:
            await coordinator.join_group("workers", create=True)
            call = tasks.create_task(gg.run_in_one(coordinator, "workers", job, majority=MAJORITY))
            await asyncio.to_thread(runs.check)
            call.cancel()

    runs = Runs()
    asyncio.run(main())


async def test_lease_ends_in_trio_while_the_gossip_thread_is_blocked():
    async def job():
        with runs.run():
            await trio.sleep_forever()

    runs = Runs()
    async with gg.open_coordinator("a", seeds=()) as coordinator, trio.open_nursery() as nursery:
        await coordinator.join_group("workers", create=True)
        nursery.start_soon(lambda: gg.run_in_one(coordinator, "workers", job, majority=MAJORITY))
        await trio.to_thread.run_sync(runs.check)
        nursery.cancel_scope.cancel()
