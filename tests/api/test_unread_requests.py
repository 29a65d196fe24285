"""The error of a `Request` is logged if, and only if, the application never waits for it."""

import asyncio
import gc
import weakref

import pytest

import gossipgroups as gg
from gossipgroups.process.futures import Future
from tests.support.waiting import LIMIT


def logged(caplog):
    gc.collect()
    return [record.exc_info[1] for record in caplog.records if "was never read" in record.getMessage()]


def test_discarded_join_of_a_missing_group_is_logged(caplog):
    with gg.get_coordinator("gossip://", seeds=()) as coordinator:
        coordinator.join_group("workers")
        coordinator.create_group("other")
        with pytest.raises(gg.GroupNotCreated):
            coordinator.join_group("read").get(LIMIT)
    assert [error.group_id for error in logged(caplog)] == ["workers"]


def test_failed_request_is_logged_only_once_it_is_discarded(caplog):
    future, error = Future(), gg.GroupNotCreated("workers")
    request = gg.Request(future)
    future.set_exception(error)
    assert request.done()
    assert logged(caplog) == []
    del request
    assert logged(caplog) == [error]


def test_failure_after_a_timed_out_wait_is_not_logged(caplog):
    future = Future()
    with pytest.raises(TimeoutError):
        gg.Request(future).get(0)
    with pytest.raises(TimeoutError):
        asyncio.run(asyncio.wait_for(gg.Request(future), 0.001))
    future.set_exception(gg.GroupNotCreated("workers"))
    assert logged(caplog) == []


@pytest.mark.long
@pytest.mark.parametrize("fails_first", [False, True])
@pytest.mark.parametrize("how", ["awaited", "task", "unstarted task"])
def test_failure_of_a_cancelled_wait_is_not_logged(caplog, how, fails_first):
    async def wait():
        await gg.Request(future)

    async def main():
        task = asyncio.create_task(wait() if how == "awaited" else gg.Request(future))
        if how != "unstarted task":
            await asyncio.sleep(0)
        if fails_first:
            future.set_exception(error)
        task.cancel()
        await asyncio.wait([task])
        assert task.cancelled()

    future, error = Future(), gg.AskFailed("the owner", "no owner", None, "")
    asyncio.run(main())
    future.set_exception(error)
    assert logged(caplog) == []


def test_awaited_error_is_not_logged(caplog):
    async def main():
        async with gg.get_coordinator("gossip://", seeds=()) as coordinator:
            with pytest.raises(gg.GroupNotCreated):
                await coordinator.join_group("workers")

    asyncio.run(main())
    assert logged(caplog) == []


def test_error_read_before_completion_callbacks_is_not_logged(caplog):
    future = Future()

    def read():
        with pytest.raises(gg.GroupNotCreated):
            requests.pop().get()

    future.call_when_done(read)
    requests = [gg.Request(future)]
    future.set_exception(gg.GroupNotCreated("workers"))
    assert not requests
    del future
    assert logged(caplog) == []


def test_polling_wait_stopped_retains_no_requests():
    with gg.get_coordinator("gossip://", seeds=()) as coordinator:
        request = weakref.ref(coordinator.wait_stopped())
        assert request() is None


def test_request_overtaken_by_a_stop_is_not_logged(caplog):
    future = Future()
    gg.Request(future)
    future.set_exception(gg.CoordinatorClosed("stopped"))
    assert logged(caplog) == []
