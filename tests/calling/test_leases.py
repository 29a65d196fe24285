"""A `Server` whose membership lease expires, in virtual time."""

import asyncio
from contextlib import asynccontextmanager

import httpx2
import pytest

from gossipgroups import get_coordinator
from gossipgroups.calling import Server
from gossipgroups.calling.rules.choice import DRAINING
from tests.calling.readiness import READY, probe
from tests.calling.world import GROUP, URL, client_of, config_of, reply, simulated

LEASE = 10


@asynccontextmanager
async def expired_server(member_id=None):
    async with get_coordinator(URL, "a", lease=LEASE) as coordinator:
        config = config_of(lambda scope, receive, send: reply(send, "served"))
        server = Server(config, coordinator, GROUP, member_id, load=1)
        serving = asyncio.create_task(server.serve())
        await asyncio.sleep(LEASE + 2)
        assert await coordinator.get_members(GROUP) == set()
        yield coordinator, server, serving
        server.should_exit = True
        await serving


async def renew(coordinator):
    coordinator.renew_lease()
    await asyncio.sleep(1)
    return await coordinator.get_members_with_capabilities(GROUP)


@pytest.mark.parametrize("member_id", ["a", "hosted"])
@simulated
async def test_renewal_restores_the_calls_and_readiness_with_the_latest_capabilities(world, member_id):
    async def program():
        async with expired_server(member_id) as (coordinator, server, _):
            assert (await probe(coordinator)).startswith("503 the server has left group")
            await server.update(load=2)
            assert (await renew(coordinator))[member_id]["load"] == 2
            assert await probe(coordinator) == READY
            async with client_of(httpx2, coordinator) as client:
                assert (await client.get("/")).text == "served"

    await world.network.run_asyncio("a", program)


@pytest.mark.parametrize("member_id", ["a", "hosted"])
@pytest.mark.parametrize("delay", [0, 0.5, 5])
@simulated
async def test_server_that_stops_during_the_expiry_does_not_return(world, member_id, delay):
    async def program():
        async with expired_server(member_id) as (coordinator, server, _):
            server.should_exit = True
            await asyncio.sleep(delay)
            assert await renew(coordinator) == {}

    await world.network.run_asyncio("a", program)


@simulated
async def test_server_that_finishes_its_conversations_returns_as_draining(world):
    async def program():
        async with expired_server() as (coordinator, server, serving):
            server.finish_conversations(lambda: False, timeout=5)
            server.should_exit = True
            await asyncio.sleep(1)
            assert (await renew(coordinator))["a"][DRAINING] is True
            await serving
            assert await renew(coordinator) == {}

    await world.network.run_asyncio("a", program)


@pytest.mark.parametrize("member_id", ["a", "hosted"])
@simulated
async def test_server_that_its_program_rejoins_still_leaves_at_its_stop(world, member_id):
    async def program():
        async with expired_server(member_id) as (coordinator, server, serving):
            await renew(coordinator)
            await coordinator.join_group(GROUP, server.capabilities, member_id=member_id)
            assert await renew(coordinator) == {member_id: server.capabilities}
            server.should_exit = True
            await serving
            assert await renew(coordinator) == {}

    await world.network.run_asyncio("a", program)
