"""How `ManagedTask` and `Shield` deal with asyncio's cancellation, in virtual time."""

import asyncio
from contextlib import closing, suppress
from functools import wraps

import anyio
import pytest
import trio
from trio.testing import MockClock

from gossipgroups.api.asyncio_tasks import ManagedTask, Shield, wait_for_tasks
from gossipgroups.testing.virtual_loop import VirtualLoop

PATIENCE = 10


def in_virtual_time(test):
    async def host(main):
        with closing(VirtualLoop()) as loop:
            await loop.run(main)

    @wraps(test)
    def run(**arguments):
        trio.run(host, test(**arguments), clock=MockClock(autojump_threshold=0))

    return run


def now():
    return asyncio.get_running_loop().time()


async def seconds_to_cancel(function, *, after_steps=5):
    managed = ManagedTask(function, PATIENCE)
    for _ in range(after_steps):
        await asyncio.sleep(0)
    began = now()
    managed.cancel()
    managed.cancel()
    await wait_for_tasks([managed], until=began + 1000)
    return now() - began


@in_virtual_time
async def test_call_graph_reaches_the_function():
    async def send_reminders():
        await asyncio.Event().wait()

    managed = ManagedTask(send_reminders, PATIENCE)
    await asyncio.sleep(1)
    graph = asyncio.format_call_graph(managed.task)
    managed.cancel()
    await wait_for_tasks([managed])
    assert "send_reminders()" in graph


@in_virtual_time
async def test_discarded_cancellation_is_repeated():
    async def stubborn():
        for _ in range(3):
            with suppress(asyncio.CancelledError):
                await asyncio.sleep(5000)

    assert await seconds_to_cancel(stubborn) == 2 * PATIENCE


async def clean_up_slowly():
    try:
        await asyncio.sleep(5000)
    finally:
        for _ in range(100):
            with suppress(TimeoutError):
                async with asyncio.timeout(1):  # the cleanup's own cancellations must not confuse it
                    await asyncio.sleep(2)


async def in_task_group():
    async with asyncio.TaskGroup() as group:
        group.create_task(clean_up_slowly())


async def in_gather():
    await asyncio.gather(clean_up_slowly())


async def in_wait_for():
    await asyncio.wait_for(clean_up_slowly(), 5000)


@pytest.mark.parametrize("function", [clean_up_slowly, in_task_group, in_gather, in_wait_for])
@in_virtual_time
async def test_slow_cleanup_is_not_interrupted(function):
    assert await seconds_to_cancel(function) == 100


@in_virtual_time
async def test_shield_raises_a_cancellation_at_its_end():
    async def stop():
        with Shield() as shield:
            until = now() + 7
            await shield.wait(lambda: asyncio.sleep(until - now()))

    began, task = now(), asyncio.create_task(stop())
    while not task.done():
        await asyncio.sleep(1)
        task.cancel()
    assert task.cancelled()
    assert now() - began >= 7


@in_virtual_time
async def test_shield_does_not_spin_in_a_cancelled_anyio_scope():
    attempts = []

    async def wait():
        attempts.append(now())
        assert len(attempts) <= 2
        await asyncio.sleep(7)

    with anyio.CancelScope() as scope:
        scope.cancel()
        with Shield() as shield:
            await shield.wait(wait)
    assert scope.cancelled_caught
    assert now() == attempts[0] + 7
