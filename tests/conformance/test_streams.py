"""`events`: order, filters, overflow and the end of a stream."""

from contextlib import AsyncExitStack

import pytest

import gossipgroups as gg
from tests.conformance.hosts import Host, on


def created(*groups):
    return [gg.GroupCreated(group, True) for group in groups]


@on(Host)
async def test_stream_yields_all_events_in_order(host):
    (a,) = await host.start("a")
    async with a.events() as events:
        async with host.open("b") as b:
            identity = (b.node.node_id, "b", b.node.address)
            assert await host.next(events) == gg.NodeJoined(*identity)
            await b.create_group("g")
            assert await host.next(events) == gg.GroupCreated("g", True)
            await b.join_group("g", {"slots": 4})
            joined = await host.next(events)
            assert joined == gg.MemberJoinedGroup("g", True, "b")
            assert (joined.capabilities, joined.address) == ({"slots": 4}, b.node.address)
            await b.update_capabilities("g", 1)
            updated = await host.next(events)
            assert (updated, updated.capabilities) == (gg.MemberCapabilitiesUpdated("g", True, "b"), 1)
            await b.leave_group("g")
            assert await host.next(events) == gg.MemberLeftGroup("g", True, "b", "left")
            await b.delete_group("g")
            assert await host.next(events) == gg.GroupDeleted("g", True)
            await b.join_group("g", create=True)
            assert await host.read(events, 2) == [*created("g"), joined]
        assert await host.read(events, 2) == [
            gg.NodeLeft(*identity),
            gg.MemberLeftGroup("g", True, "b", "left"),
        ]


@on(Host)
async def test_closed_stream_yields_the_buffered_events_of_its_group(host):
    (a,) = await host.start("a")
    async with a.events(group=b"two") as events:
        for group in ("one", "two", "three"):
            await a.join_group(group, create=True)
    await a.leave_group("two")
    assert await host.read(events) == [*created("two"), gg.MemberJoinedGroup("two", True, "a")]


@on(Host)
async def test_settle_returns_after_the_events_of_visible_changes(host):
    a, b = await host.start("a", "b")
    async with b.events("g") as events:
        host.spawn(lambda: a.join_group("g", create=True))
        await host.until(lambda: b.stats()["members"].get("g"))
        assert await b.settle() is True
    assert await host.read(events) == [*created("g"), gg.MemberJoinedGroup("g", True, "a")]
    for group in ("g", b"none", None):
        assert await a.settle(group) is True


@on(Host)
async def test_events_lost_marks_the_size_and_position_of_a_gap(host):
    (a,) = await host.start("a")
    async with a.events(buffer=2) as slow, a.events() as quick:
        for group in "12345":
            await a.create_group(group)
        assert await host.read(quick, 5) == created(*"12345")
        assert await host.read(slow, 1) == created("1")
        await a.create_group("6")
        assert await host.read(slow, 3) == [*created("2"), gg.EventsLost(3), *created("6")]
        for group in "789":
            await a.create_group(group)
    assert await host.read(slow) == [*created(*"78"), gg.EventsLost(1)]
    with pytest.raises(gg.InvalidValue, match=r"'buffer' must be .*, got 0"):
        await a.events(buffer=0).__aenter__()


@on(Host)
async def test_concurrent_readers_each_receive_one_event(host):
    (a,) = await host.start("a")
    async with a.events() as events:
        readers = [host.spawn(host.next, events) for _ in range(2)]
        await a.join_group("g", create=True)
        received = {await reader.result() for reader in readers}
    assert received == {*created("g"), gg.MemberJoinedGroup("g", True, "a")}


@on(Host)
async def test_stream_ends_with_its_coordinator(host):
    async with AsyncExitStack() as streams:
        async with host.open("a") as a:
            waiting, unread = [await streams.enter_async_context(a.events()) for _ in range(2)]
            reader = host.spawn(host.read, waiting)
            await a.create_group("g")
        assert await reader.result() == await host.read(unread) == created("g")
