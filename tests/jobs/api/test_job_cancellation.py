"""Cancelling a job interacts correctly with the end, the nurseries and the interrupts of its event loop."""

import asyncio
import signal
import uuid

import pytest
import trio

import gossipgroups as gg
from tests.support.waiting import LIMIT


def private_coordinator():
    return gg.get_coordinator(f"gossip:///{uuid.uuid4().hex}", "a")


def test_end_of_asyncio_run_does_not_abort_the_cleanup(caplog):
    steps, calls = [], []

    async def main():
        ready = asyncio.Event()

        async def job():
            try:
                ready.set()
                await asyncio.sleep(LIMIT)
            finally:
                for _ in range(20):
                    await asyncio.sleep(0)
                steps.append("cleaned up")

        await coordinator.join_group("g", create=True)
        calls.append(asyncio.create_task(gg.run_in_one(coordinator, "g", job)))
        await ready.wait()

    with private_coordinator() as coordinator:
        asyncio.run(main())
    assert steps == ["cleaned up"]
    assert "raised" not in caplog.text


@pytest.mark.parametrize("is_running", [False, True])
def test_ctrl_c_in_trio_is_not_wrapped_in_an_exception_group(is_running):
    @trio.lowlevel.enable_ki_protection
    def interrupt():  # as if the signal arrived while trio was idle, so that the main task receives it
        signal.raise_signal(signal.SIGINT)

    async def job():
        interrupt()
        await trio.sleep_forever()

    async def main():
        async with gg.open_coordinator("a", seeds=()) as coordinator:
            if is_running:
                await coordinator.join_group("g", create=True)
            else:
                interrupt()
            await gg.run_in_one(coordinator, "g", job)

    previous = signal.signal(signal.SIGINT, signal.default_int_handler)  # ignored in a background process
    try:
        with pytest.raises((KeyboardInterrupt, BaseExceptionGroup)) as raised:
            trio.run(main)
    finally:
        signal.signal(signal.SIGINT, previous)
    assert raised.type is KeyboardInterrupt


async def test_trio_job_whose_child_task_fails_during_handover_is_logged(caplog):
    async def fail_in_cleanup():
        try:
            await coordinator.leave_group("g")
            await trio.sleep_forever()
        finally:
            raise ValueError("cannot save the offset")

    async def job():
        async with trio.open_nursery() as nursery:
            nursery.start_soon(fail_in_cleanup)
            await trio.sleep_forever()

    async with gg.open_coordinator("a", seeds=()) as coordinator:
        await coordinator.join_group("g", create=True)
        with pytest.raises(ExceptionGroup) as raised:
            await gg.run_in_one(coordinator, "g", job, retry=False)
    assert "cannot save the offset" in caplog.text
    assert [type(error) for error in raised.value.exceptions] == [ValueError]
