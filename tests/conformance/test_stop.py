"""The end of a coordinator's block: errors, the graceful leave, and what can be used afterwards."""

import select
import socket
import traceback

import pytest

import gossipgroups as gg
from tests.conformance.hosts import Asyncio, EventLoop, Host, Polled, Threads, on


@on(Host)
async def test_stop_leaves_all_groups_before_it_returns(host):
    a, b = await host.start("a", "b")
    leaves = []
    async with host.open("c") as c:
        for group in "gh":
            await c.join_group(group, create=True)
            a.watch_leave_group(group, leaves.append)
        await a.settle()
    for group in "gh":
        assert await a.get_members(group) == await b.get_members(group) == frozenset()
    assert {node.name: node.status for node in b.nodes()}["c"] is gg.Status.LEFT
    await host.until(lambda: len(leaves) == 2)
    assert set(leaves) == {gg.MemberLeftGroup(group, True, "c", "left") for group in "gh"}


@on(Host)
async def test_member_id_is_reusable_immediately_after_a_stop(host):
    _, b = await host.start("a", "b")
    for number in range(3):
        async with host.open("c") as c:
            assert await c.join_group("g", number, create=True)
            assert await b.get_member_capabilities("g", "c") == number


@on(Asyncio, Threads)
async def test_restarted_coordinator_is_a_new_node_that_keeps_its_handlers_and_watches(host):
    async def echo(sender, value):
        return value

    (a,) = await host.start("a")
    async with host.open("b") as b:
        b.watch_join_group("g", (joins := []).append)
    b.answer("g", "t", host.native(echo))
    for number in range(2):
        assert not b.is_started
        async with host.enter(b.coordinator) as b:
            joins.clear()
            assert await b.join_group("g", number, create=True) is True
            assert await a.get_member_capabilities("g", "b") == number
            assert (await a.ask("g", "t", number, timeout="1m")).values == {"b": number}
            await host.until(lambda: joins)
            assert joins == [gg.MemberJoinedGroup("g", True, "b")]
        assert await a.get_members("g") == frozenset()
    assert len({node.node_id for node in a.nodes() if node.name == "b"}) == 3
    b.unwatch_join_group("g", joins.append)
    with pytest.raises(gg.WatchCallbackNotFound):
        b.unwatch_join_group("g", joins.append)


@on(Host)
async def test_coordinator_is_closed_after_its_block(host):
    async with host.open("a") as a:
        await a.create_group("g")
    assert a.phase == "stopped"
    assert await a.wait_stopped() is None
    for call in (
        lambda: a.create_group("more"),
        lambda: a.join_group("g"),
        lambda: a.leave_group("g"),
        lambda: a.events().__aenter__(),
        lambda: a.views("g"),
        lambda: host.run_in_one(a, "g", host.forever),
        a.settle,
        a.renew_lease,
    ):
        with pytest.raises(gg.CoordinatorClosed):
            await call()


@on(Host)
async def test_exception_in_the_block_propagates_unchanged(host):
    async def fail(error):
        async with host.open("a"):
            try:
                raise KeyError("first")
            except KeyError:
                raise error  # noqa: B904

    for error in (ValueError("mine"), ExceptionGroup("mine", [ValueError()])):
        with pytest.raises(type(error)) as caught:
            await fail(error)
        assert caught.value is error
        assert (type(error.__context__), error.__cause__) == (KeyError, None)
        text = "".join(traceback.format_exception(error))
        assert "During handling" in text
        assert ("ExceptionGroup" in text) is isinstance(error, ExceptionGroup)


@on(Host, but=Polled)
async def test_callback_that_uses_the_stopping_coordinator_is_not_reported(host, caplog):
    @host.native
    async def update_forever(event):
        calls.append(event)
        try:
            while True:
                await a.update_capabilities("g", len(calls))
                await host.sleep(0)
        finally:
            calls.append("ended")

    calls = []
    async with host.open("a") as a:
        a.watch_join_group("g", update_forever)
        await a.join_group("g", create=True)
        await host.until(lambda: calls)
    await host.until(lambda: "ended" in calls)
    # On a busy machine, asyncio reports slow steps, with the paths of their modules.
    assert not [text for name, _, text in caplog.record_tuples if name != "asyncio" and "callback" in text]


@on(EventLoop)
async def test_start_can_be_cancelled(host):
    async def start():
        async with host.open("a", seeds=[f"127.0.0.1:{silent.getsockname()[1]}"]):
            pytest.fail("the coordinator must not start")

    with socket.socket(type=socket.SOCK_DGRAM) as silent:
        silent.bind(("127.0.0.1", 0))
        task = host.spawn(start)
        await host.until(lambda: select.select([silent], [], [], 0)[0])
        task.cancel()
        await task.result()
    assert task.cancelled
