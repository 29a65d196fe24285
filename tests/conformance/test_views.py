"""`views` yields a group's current view and then every change."""

import dataclasses

import pytest

import gossipgroups as gg
from tests.conformance.hosts import Host, Threads, Trio, on


async def assert_nothing_follows(host, views):
    """Abandon a read, which must neither find a view nor consume a later one."""
    if isinstance(host, Threads):
        with pytest.raises(TimeoutError):
            views.get(0.02)
    else:
        reader = host.spawn(host.next, views)
        await host.sleep(0.02)
        await host.sleep(0)
        reader.cancel()
        assert await reader.result() is None


@on(Host)
async def test_views_start_before_the_group_exists_and_follow_each_change(host):
    a, b = await host.start("a", "b")
    views = a.views("g")
    first = await host.next(views)
    assert (first.group_id, first.members, first.converged, first.owner("k")) == ("g", set(), True, None)
    await assert_nothing_follows(host, views)

    await b.join_group("g", {"load": 1}, create=True)
    view = await host.next(views)
    assert (view.members, view.joined, view.left, view.converged) == ({"b"}, {"b"}, set(), True)

    await b.update_capabilities("g", {"load": 2})
    update = await host.next(views)
    assert (update.capabilities, update.joined, update.left) == ({"b": {"load": 2}}, set(), set())
    assert view.capabilities == {"b": {"load": 1}}

    await b.leave_group("g")
    await b.delete_group("g")
    await a.settle()
    view = await host.next(views)
    assert (view.members, view.left) == (set(), {"b"})
    await assert_nothing_follows(host, views)


@on(Host)
async def test_slow_reader_gets_the_net_change(host):
    a, b, c = await host.start("a", "b", "c")
    await b.join_group("g", create=True)
    await a.settle()
    views = a.views("g")
    await host.next(views)
    await c.join_group("g")
    await b.leave_group("g")
    for load in range(5):
        await c.update_capabilities("g", load)
    await a.settle()
    view = await host.next(views)
    assert (view.capabilities, view.joined, view.left) == ({"c": 4}, {"c"}, {"b"})
    await assert_nothing_follows(host, views)


@on(Host)
async def test_min_members_delays_only_the_first_view(host):
    (a,) = await host.start("a")
    views = a.views("g", min_members=2)
    await a.join_group("g", create=True)
    await assert_nothing_follows(host, views)
    async with host.open("b") as b:
        await b.join_group("g")
        assert (await host.next(views)).joined == {"a", "b"}
    assert (await host.next(views)).left == {"b"}


@on(Host)
async def test_restarted_member_has_both_left_and_joined(host):
    (a,) = await host.start("a")
    async with host.open("worker") as old:
        await old.join_group("g", create=True)
        views = a.views("g", min_members=1)
        await host.next(views)
    async with host.open("worker") as new:
        await new.join_group("g")
        await a.settle()
        view = await host.next(views)
        assert view.members == view.joined == view.left == {"worker"}


@on(Host)
async def test_view_cannot_be_modified(host):
    async with host.open("a") as a:
        await a.join_group("g", {"tags": []}, create=True)
        view = await host.next(a.views("g"))
    view.capabilities["a"]["tags"].append("changed")
    assert view.capabilities["a"] == {"tags": []}
    with pytest.raises(dataclasses.FrozenInstanceError):
        view.members = frozenset()


@on(Host)
async def test_close_and_stop_end_a_waiting_reader(host):
    async with host.open("a") as a:
        closed, stopped = a.views("g", min_members=5), a.views("g", min_members=5)
        readers = [host.spawn(host.read, views) for views in (closed, stopped)]
        await a.join_group("g", create=True)
        closed.close()
        assert await readers[0].result() == []
        if isinstance(host, Threads):
            with pytest.raises(gg.CoordinatorClosed):
                closed.get()
        assert not readers[1].done
    assert await readers[1].result() == await host.read(stopped) == []


@on(Host)
async def test_invalid_min_members_is_refused(host):
    (a,) = await host.start("a")
    for bad in (-1, 1.5, "2", True):
        with pytest.raises(gg.InvalidValue, match="min_members"):
            a.views("g", bad)


@on(Trio)
async def test_blocking_on_the_views_of_a_trio_coordinator_is_refused(host):
    (a,) = await host.start("a")
    with pytest.raises(gg.InvalidValue, match="async for"):
        next(a.views("g"))
