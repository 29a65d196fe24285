"""Waiting for results from the gossip thread."""

import asyncio
import math
import threading

import pytest
import trio

from gossipgroups import Request
from gossipgroups.api.asyncio_bridge import result_of
from gossipgroups.process.futures import Future, wait_for
from tests.support.waiting import wait_until


@pytest.mark.parametrize(
    "timeout", [math.inf, 1e300, 10**30, threading.TIMEOUT_MAX, threading.TIMEOUT_MAX - 1]
)
def test_very_long_timeout_waits_for_the_result(timeout):
    future = Future()

    def complete():
        wait_until(lambda: future._callbacks)
        future.set_result(7)

    threading.Thread(target=complete, daemon=True).start()
    assert Request(future).get(timeout) == 7


async def poll_in_trio(future):
    with trio.fail_after(0):
        await wait_for(future)


@pytest.mark.parametrize(
    "poll",
    [
        pytest.param(lambda future: future.result(0), id="thread"),
        pytest.param(lambda future: asyncio.run(result_of(future, 0)), id="asyncio"),
        pytest.param(lambda future: trio.run(poll_in_trio, future), id="trio"),
    ],
)
def test_timed_out_wait_leaves_no_callback(poll):
    future = Future()
    with pytest.raises((TimeoutError, trio.TooSlowError)):
        poll(future)
    assert not future._callbacks


def test_traceback_of_a_shared_error_does_not_grow_with_each_waiter():
    futures, error, lengths = [Future(), Future()], LookupError(), set()
    for future in futures:
        future.set_exception(error)
    for future in futures * 2:
        with pytest.raises(LookupError) as raised:
            future.result()
        lengths.add(len(raised.traceback))
    assert lengths == {2}
