"""A coordinator holds on to a transport or `Clients` only while that has open calls."""

import gc
import weakref
from contextlib import nullcontext

import anyio
import httpx2
import pytest

from gossipgroups.calling import AsyncGroupTransport, Clients, GroupTransport
from gossipgroups.calling.caller.router import Router
from gossipgroups.calling.rules.choice import Need
from gossipgroups.process.futures import Future
from tests.calling.world import GROUP, simulated


def mock_transport():
    return httpx2.MockTransport(lambda request: httpx2.Response(200))


async def use_transport(coordinator):
    transport = GroupTransport(coordinator, GROUP, transport=mock_transport())
    with httpx2.Client(transport=transport) as client:
        client.get(f"http://{GROUP}/")
    return weakref.ref(transport._route.router)


async def use_async_transport(coordinator):
    transport = AsyncGroupTransport(coordinator, GROUP, transport=mock_transport())
    async with httpx2.AsyncClient(transport=transport) as client:
        await client.get(f"http://{GROUP}/")
    return weakref.ref(transport._route.router)


async def use_clients(coordinator):
    async with Clients(coordinator, GROUP, lambda host, port: nullcontext(), ()) as clients, clients.use():
        pass
    return weakref.ref(clients._router)


@pytest.mark.long
@simulated
async def test_closed_callers_are_freed_although_the_cluster_does_not_change(world):
    async def program(coordinator):
        await anyio.sleep(10)
        changed = Router(coordinator, GROUP).roster.changed
        routers = [await use(coordinator) for use in (use_transport, use_async_transport, use_clients)]
        await anyio.sleep(0.01)  # asyncio releases a finished task in its next turn
        gc.collect()
        assert not changed.done()
        assert [router() for router in routers] == [None] * 3

    world.serve("a")
    await world.call(program)


@pytest.mark.long
@pytest.mark.parametrize("is_open_at_close", [False, True])
@simulated
async def test_call_of_a_closed_transport_still_ends_with_its_member(world, is_open_at_close):
    async def hang_on_post(request):
        if request.method == "POST":
            await anyio.sleep_forever()
        return httpx2.Response(200)

    async def program(coordinator):
        transport = AsyncGroupTransport(coordinator, GROUP, transport=httpx2.MockTransport(hang_on_post))
        client = httpx2.AsyncClient(transport=transport, base_url=f"http://{GROUP}")

        async def end_another_call_and_close(delay):
            await anyio.sleep(delay)
            await client.get("/")
            await transport.aclose()

        async with anyio.create_task_group() as tasks:
            if is_open_at_close:
                tasks.start_soon(end_another_call_and_close, 1)
            else:
                await end_another_call_and_close(0)
            with anyio.fail_after(20), pytest.raises(httpx2.ReadError):
                await client.post("/")

    world.serve("a")
    world.later(2, world.lose, "a")
    await world.call(program)


def interleave(monkeypatch, method, action):
    """Run `action` just before the next call of a future's method, as another thread could."""
    original = getattr(Future, method)

    def interrupted(future, callback):
        monkeypatch.setattr(Future, method, original)
        action()
        original(future, callback)

    monkeypatch.setattr(Future, method, interrupted)


@simulated
async def test_call_that_begins_while_the_last_one_ends_is_watched(world, monkeypatch):
    async def program(coordinator):
        router, calls = Router(coordinator, GROUP), []
        (member,) = router.roster.members()

        def begin():
            calls.append(router.begin(member, Need(), 0.0, is_patient=False))

        begin()
        interleave(monkeypatch, "remove_callback", begin)
        router.end(calls[0])
        await anyio.sleep(10)
        return [call.lost.done() for call in calls]

    world.serve("a")
    world.later(1, world.lose, "a")
    assert await world.call(program) == [False, True]


@simulated
async def test_last_call_that_ends_during_a_change_leaves_no_subscription(world, monkeypatch):
    async def program(coordinator):
        router = Router(coordinator, GROUP)
        (member,) = router.roster.members()
        call = router.begin(member, Need(), 0.0, is_patient=False)
        interleave(monkeypatch, "call_when_done", lambda: router.end(call))
        router.roster.handle.announce_change()
        assert not member.calls
        assert router._watch_nodes not in router.roster.changed._callbacks

    world.serve("a")
    await world.call(program)
