"""The blocking API in asyncio: what is awaited, who calls callbacks, what a cancelled wait leaves behind."""

from __future__ import annotations

import asyncio
import socket
import sys
import threading
from collections.abc import Callable, Coroutine
from typing import Any

import pytest
import trio

import gossipgroups as gg
from gossipgroups.api.asyncio_bridge import caller_here, result_of
from gossipgroups.api.callbacks.blocking import BlockingCallbacks
from gossipgroups.protocol.snapshot import Snapshot
from gossipgroups.transport.reactor.futures import Future
from tests.support.waiting import LIMIT, address_of, free_port


def run(main: Coroutine[Any, Any, None]) -> None:
    """Run in a loop of its own; it must say nothing there that nobody has handled."""

    async def watched() -> None:
        said: list[dict[str, Any]] = []
        asyncio.get_running_loop().set_exception_handler(lambda _, context: said.append(context))
        await asyncio.wait_for(main, LIMIT)
        assert said == []

    asyncio.run(watched(), debug=True)


def a_coordinator(name: str, seed: gg.BlockingCoordinator | None = None) -> gg.BlockingCoordinator:
    where = "" if seed is None else address_of(seed)
    return gg.get_coordinator(f"gossip://{where}/asyncio?preset=local", name)


def test_a_stream_in_asyncio_has_all_events_in_order() -> None:
    async def main() -> None:
        async with a_coordinator("host-0") as one:
            async with one.events() as events, a_coordinator("host-1", one) as two:
                assert isinstance(await anext(events), gg.NodeJoined)
                waiting = [asyncio.create_task(anext(events)) for _ in range(2)]
                await two.join_group("workers", {"slots": 4}, create=True)
                found = {type(each): each for each in await asyncio.gather(*waiting)}
                assert found.keys() == {gg.GroupCreated, gg.MemberJoinedGroup}
                joined = found[gg.MemberJoinedGroup]
                assert isinstance(joined, gg.MemberJoinedGroup)
                assert joined.capabilities == {"slots": 4}
            async with one.events("others") as events:
                await one.join_group("workers", create=True)
                await one.create_group("others")
                assert await anext(events) == gg.GroupCreated("others", True)
            events = one.events()
            await one.create_group("third")
        read = [event async for event in events]  # ends, because the coordinator has stopped
        assert read[0] == gg.GroupCreated("third", True)

    run(main())


def test_an_async_callback_gets_one_event_after_the_other_and_holds_up_nobody(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def main() -> None:
        async with a_coordinator("host-0") as one:
            began, ended, plain = list[str](), list[str](), list[str]()
            go_on = asyncio.Event()

            async def slow(event: gg.MemberJoinedGroup) -> None:
                began.append(event.group_id)
                await go_on.wait()
                ended.append(event.group_id)
                if event.group_id == "a":
                    raise ValueError("no")

            async def endless(event: gg.MemberLeftGroup) -> None:
                try:
                    await asyncio.sleep(LIMIT)
                finally:
                    ended.append("cancelled")

            await one.create_group("a")
            one.watch_join_group("a", slow)
            one.watch_join_group("a", lambda event: plain.append(event.group_id))
            one.watch_leave_group("a", endless)
            for _ in range(2):
                await one.join_group("a")
                await one.leave_group("a")
            await one.settle()
            await asyncio.sleep(0)
            assert (began, ended, plain) == (["a"], [], ["a", "a"])
            go_on.set()
            await one.join_group("a")
            while len(ended) < 3:
                await asyncio.sleep(0)
        assert ended == ["a", "a", "a", "cancelled"]

    run(main())
    assert [record.exc_info is not None for record in caplog.records if "failed on" in record.message] == [
        True
    ] * 3


def test_tasks_that_callbacks_have_started_are_left_alone() -> None:
    async def main() -> None:
        ended = list[str]()

        async def serve(group: str) -> None:
            await asyncio.sleep(0.05)
            ended.append(group)

        async with a_coordinator("host-0") as one:
            one.watch_join_group("a", lambda event: asyncio.create_task(serve(event.group_id)))
            await one.join_group("a", create=True)
            await one.settle()
            await asyncio.sleep(0)
        await asyncio.sleep(0.1)
        assert ended == ["a"]

    run(main())


def test_a_callback_that_waits_for_a_cancelled_task_goes_on_with_the_next_event(
    caplog: pytest.LogCaptureFixture,
) -> None:
    def failures() -> int:
        return sum("failed on" in record.message for record in caplog.records)

    async def main() -> None:
        async def wait_for_another(event: gg.MemberJoinedGroup) -> None:
            other = asyncio.create_task(asyncio.sleep(LIMIT))
            other.cancel()
            await other

        async with a_coordinator("host-0") as one:
            await one.create_group("a")
            one.watch_join_group("a", wait_for_another)
            for _ in range(3):
                await one.join_group("a")
                await one.leave_group("a")
            while failures() < 3:
                await asyncio.sleep(0)

    run(main())
    assert failures() == 3


def test_a_cancelled_exit_still_stops_the_coordinator() -> None:
    async def main() -> None:
        one = a_coordinator("host-0")
        at_work = asyncio.Event()

        async def slow_to_end(event: gg.MemberJoinedGroup) -> None:
            at_work.set()
            try:
                await asyncio.sleep(LIMIT)
            finally:
                await asyncio.sleep(0.5)

        async def work() -> None:
            async with one:
                one.watch_join_group("a", slow_to_end)
                await one.join_group("a", create=True)
                await at_work.wait()

        task = asyncio.create_task(work())
        await at_work.wait()
        await asyncio.sleep(0.1)  # so that it waits for the callback
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
        assert not one.is_started
        assert await result_of(one._handle.stopped)
        one.start()
        one.stop()

    run(main())


def test_a_cancelled_wait_for_an_event_leaves_nothing_behind() -> None:
    async def main() -> None:
        async with a_coordinator("host-0") as one, one.events() as events:
            for _ in range(100):
                with pytest.raises(TimeoutError):
                    await asyncio.wait_for(anext(events), 0)
            assert not events._reader._wakes

    run(main())


def test_the_wrong_kind_of_loop_is_named() -> None:
    async def in_asyncio() -> None:
        with pytest.raises(gg.InvalidValue, match="use get_coordinator"):
            async with gg.open_coordinator("host-0", seeds=()):
                pass

    async def in_trio() -> None:
        with pytest.raises(gg.InvalidValue, match="use open_coordinator"):
            async with a_coordinator("host-0"):
                pass

    asyncio.run(in_asyncio())
    trio.run(in_trio)


def test_groups_in_asyncio() -> None:
    async def main() -> None:
        told: asyncio.Queue[gg.Event] = asyncio.Queue()
        threads: set[str] = set()
        async with a_coordinator("host-0") as one, a_coordinator("host-1", one) as two:
            two.watch_join_group("workers", told.put_nowait)
            two.watch_join_group("workers", lambda _: threads.add(threading.current_thread().name))
            request = one.join_group("workers", {"slots": 4}, create=True)
            assert all(await asyncio.gather(request, request))
            assert await told.get() == gg.MemberJoinedGroup("workers", True, "host-0")
            assert await two.get_member_capabilities("workers", "host-0") == {"slots": 4}
            with pytest.raises(gg.GroupAlreadyExists):
                await two.create_group("workers")
        assert threads == {threading.current_thread().name}
        assert not one.is_started
        assert one._handle.stopped.done()
        async with one:
            assert await one.get_groups() == frozenset()

    run(main())


def test_a_start_that_nobody_waits_for_any_more_ends_at_once_and_leaves_nothing() -> None:
    async def main() -> None:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as silent:
            silent.bind(("127.0.0.1", 0))
            host, port = silent.getsockname()
            url = f"gossip://{host}:{port}/asyncio?preset=local&join_timeout=600&bind=127.0.0.1:{free_port()}"
            coordinator = gg.get_coordinator(url, "host-0")
            starting = asyncio.create_task(coordinator.__aenter__())
            await asyncio.sleep(0)
            with pytest.raises(gg.CoordinatorClosed, match="started already"):
                await coordinator.__aenter__()
            starting.cancel()
            with pytest.raises(asyncio.CancelledError):
                await starting
            with pytest.raises(TimeoutError):  # not that its port is in use: the last run has ended
                async with asyncio.timeout(1), coordinator:
                    raise AssertionError("nobody is there")
            starting = asyncio.create_task(coordinator.__aenter__())
            while not coordinator._begun:
                await asyncio.sleep(0.001)
            await asyncio.to_thread(coordinator.stop)
            with pytest.raises(gg.CoordinatorClosed):
                await starting

    run(main())


def test_polled_callbacks_are_called_by_no_loop() -> None:
    async def main() -> None:
        told: list[object] = []
        coordinator = gg.get_coordinator("gossip:///asyncio?preset=local", "host-0", polled=True)
        async with coordinator:
            coordinator.watch_join_group("workers", told.append)
            await coordinator.join_group("workers", create=True)
            await coordinator.settle()
            await asyncio.sleep(0)
            assert told == []
            coordinator.run_callbacks()
            assert told == [gg.MemberJoinedGroup("workers", True, "host-0")]

    run(main())


def test_a_callback_in_the_loop_may_end_the_program() -> None:
    async def main() -> None:
        async with a_coordinator("host-0") as one:
            one.watch_join_group("workers", lambda _: sys.exit(3))
            await one.join_group("workers", create=True)
            await asyncio.sleep(LIMIT)

    with pytest.raises(SystemExit, match="3"):
        asyncio.run(main())


def test_a_loop_that_stands_still_is_asked_once() -> None:
    callbacks, asked, told = BlockingCallbacks(limit=10), list[Callable[[], None]](), list[object]()
    callbacks.resume(Snapshot)
    callbacks.serve_by(asked.append)
    callbacks.watches.begin(gg.MemberJoinedGroup, "g", told.append, Snapshot)
    event = gg.MemberJoinedGroup("g", True, "m")
    for sequence in 1, 2, 3:
        callbacks.deliver([event], sequence)
    (serve,) = asked
    serve()
    assert told
    callbacks.deliver([event], 4)
    assert len(asked) == 2


def test_a_cancelled_wait_leaves_what_was_asked_for_alone() -> None:
    async def main() -> None:
        future: Future[int] = Future()
        with pytest.raises(TimeoutError):
            await result_of(future, 0.01)
        future.set_result(7)
        assert await result_of(future) == 7

    run(main())


def test_a_callback_that_raises_in_the_loop_takes_nothing_from_the_others(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def main() -> None:
        told: asyncio.Queue[object] = asyncio.Queue()
        async with a_coordinator("host-0") as one:
            one.watch_join_group("workers", lambda event: event.nothing)
            one.watch_join_group("workers", told.put_nowait)
            await one.join_group("workers", create=True)
            await told.get()

    run(main())
    assert "AttributeError" in caplog.text


def test_a_loop_that_has_closed_is_called_no_more() -> None:
    called: list[int] = []

    async def main() -> None:
        call = caller_here()
        call(lambda: called.append(1))
        await asyncio.sleep(0)
        calls.append(call)

    calls: list[Callable[[Callable[[], object]], None]] = []
    run(main())
    calls[0](lambda: called.append(2))
    assert called == [1]
