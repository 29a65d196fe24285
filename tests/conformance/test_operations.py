"""Group operations and getters: convergence, errors and cancellation."""

import asyncio
import re

import pytest

import gossipgroups as gg
from tests.conformance.hosts import Asyncio, EventLoop, Host, on
from tests.support.waiting import LIMIT


@on(Host)
async def test_each_operation_has_converged_when_it_returns(host):
    a, b, c = members = await host.start("a", "b", "c")
    assert await a.get_groups() == frozenset()
    assert await a.create_group("g") is True
    assert [await peer.get_groups() for peer in members] == [{"g"}] * 3
    assert await b.get_members("g") == frozenset()
    assert await b.join_group("g", capabilities={"slots": 4}) is True
    assert [await peer.get_members("g") for peer in members] == [{"b"}] * 3
    assert await c.get_member_capabilities("g", "b") == {"slots": 4}
    assert await c.join_group(b"g", create=True) is True
    assert await a.get_members("g") == {"b", "c"}
    assert await a.get_member_capabilities("g", "c") is None
    assert await b.update_capabilities("g", [1, "two", b"three", None]) is True
    assert await a.get_member_capabilities("g", "b") == [1, "two", b"three", None]
    assert await b.leave_group("g") is True
    assert [await peer.get_members("g") for peer in members] == [{"c"}] * 3
    assert await a.leave_group("g", "c") is True, "any coordinator may remove a member"
    assert await c.get_members("g") == frozenset()
    assert await b.delete_group("g") is True
    assert [await peer.get_groups() for peer in members] == [frozenset()] * 3
    assert await c.join_group("g", create=True) is True
    assert await a.get_members("g") == {"c"}, "a recreated group has no former members"
    assert [node.name for node in a.nodes()] == ["a", "b", "c"]
    assert (a.member_id, a.stats()["sent"] > 0) == ("a", True)


@on(Host)
async def test_getters_return_copies(host):
    a, b = await host.start("a", "b")
    await a.join_group("g", {"slots": [4]}, create=True)
    await b.join_group("g")
    info = await b.get_member_info("g", b"a")
    assert info == gg.MemberInfo("g", "a", {"slots": [4]}, a.node.node_id, "a", a.node.address)
    members = await b.get_members_with_capabilities(b"g")
    assert members == {"a": {"slots": [4]}, "b": None}

    info.capabilities["slots"] = 0
    members["a"]["slots"].append(5)
    members.clear()
    assert await b.get_member_capabilities("g", "a") == {"slots": [4]}
    assert await b.get_members_with_capabilities("g") == {"a": {"slots": [4]}, "b": None}
    await a.leave_group("g")
    assert await b.get_members_with_capabilities("g") == {"b": None}
    await a.create_group("empty")
    assert await b.get_members_with_capabilities("empty") == {}


@on(Host)
async def test_failed_call_raises_a_descriptive_error_and_changes_nothing(host):
    a, b = await host.start("a", "b")
    await a.join_group("full", create=True)
    for method, arguments, error, field, value in (
        (b.create_group, ["full"], gg.GroupAlreadyExists, "group_id", "full"),
        (b.delete_group, ["full"], gg.GroupNotEmpty, "group_id", "full"),
        (a.join_group, ["full"], gg.MemberAlreadyJoined, "member_id", "a"),
        (b.leave_group, ["full"], gg.MemberNotJoined, "member_id", "b"),
        (a.leave_group, ["full", "x"], gg.MemberNotJoined, "member_id", "x"),
        (b.update_capabilities, ["full", 1], gg.MemberNotJoined, "group_id", "full"),
        (a.get_member_capabilities, ["full", "x"], gg.MemberNotJoined, "member_id", "x"),
        (a.get_member_info, ["full", "x"], gg.MemberNotJoined, "member_id", "x"),
        (a.join_group, ["none"], gg.GroupNotCreated, "group_id", "none"),
        (a.leave_group, ["none"], gg.GroupNotCreated, "group_id", "none"),
        (a.update_capabilities, ["none", 1], gg.GroupNotCreated, "group_id", "none"),
        (a.delete_group, ["none"], gg.GroupNotCreated, "group_id", "none"),
        (a.get_members, ["none"], gg.GroupNotCreated, "group_id", "none"),
        (a.get_members_with_capabilities, ["none"], gg.GroupNotCreated, "group_id", "none"),
        (a.get_member_capabilities, ["none", "x"], gg.GroupNotCreated, "group_id", "none"),
        (a.get_member_info, ["none", "x"], gg.GroupNotCreated, "group_id", "none"),
    ):
        with pytest.raises(error, match=re.escape(repr(value))) as caught:
            await method(*arguments)
        assert isinstance(caught.value, gg.GossipError)
        assert getattr(caught.value, field) == value
        assert re.search(r"; \w+", str(caught.value)), "the message must suggest a fix"
    with pytest.raises(gg.LimitExceeded):
        await a.get_members_with_capabilities("x" * 256)
    assert (await a.get_groups(), await a.get_members("full")) == ({"full"}, {"a"})


@on(EventLoop)
async def test_cancelling_an_operation_does_not_undo_it(host):
    async def cancel_during(operation):
        await host.sleep(0)  # an eager task starts before `spawn` returns
        task.cancel()
        await operation("g")

    a, b = await host.start("a", "b")
    async with b.events("g") as events:
        for operation, kind in ((a.create_group, gg.GroupCreated), (a.join_group, gg.MemberJoinedGroup)):
            task = host.spawn(cancel_during, operation)
            await task.result()
            assert task.cancelled
            assert isinstance(await host.next(events), kind)
    assert await a.leave_group("g")


@on(Asyncio)
async def test_asyncio_accepts_a_request_wherever_it_accepts_a_coroutine(host):
    def ask(value):
        return a.coordinator.ask("g", "echo", value, timeout=LIMIT)

    (a,) = await host.start("a")
    a.answer("g", "echo", lambda sender, value: value)
    await a.join_group("g", create=True)
    async with asyncio.TaskGroup() as tasks:
        in_group = tasks.create_task(ask(0))
    (waited,), _ = await asyncio.wait([asyncio.ensure_future(ask(5))])
    shared = ask(3)
    replies = [
        in_group.result(),
        await asyncio.create_task(ask(1)),
        await asyncio.wait_for(ask(2), LIMIT),
        *await asyncio.gather(shared, shared, ask(4)),
        await shared,
        waited.result(),
    ]
    assert [reply.values["a"] for reply in replies] == [0, 1, 2, 3, 3, 4, 3, 5]
    with pytest.raises(gg.GroupNotCreated):
        await asyncio.create_task(a.coordinator.ask("typo", "echo"))
