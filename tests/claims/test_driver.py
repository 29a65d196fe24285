"""The gossip loop's side of jobs, in virtual time: successive calls in one process, and cost."""

from contextlib import suppress
from functools import partial

import pytest
import trio

from gossipgroups import Majority, open_coordinator, run_in_one
from gossipgroups.testing import SimulatedNetwork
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
                await run_in_one(coordinator, "g", partial(job, trio.current_time()), majority=majority)
            await trio.sleep(30)
    assert min(waits) > majority.lease + majority.cleanup
