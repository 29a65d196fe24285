"""The member of a server keeps its port through `update_capabilities` and restarts. In virtual time."""

import asyncio
from contextlib import asynccontextmanager
from inspect import isawaitable

import httpx2
import pytest

from gossipgroups import InvalidValue, LimitExceeded, MemberAlreadyJoined, get_coordinator
from gossipgroups.api.base import latest_handle_of
from gossipgroups.calling import Server, advertised
from gossipgroups.calling.rules.choice import DRAINING, OPEN, PORT, SEALED_PORT
from gossipgroups.protocol.registers import MAX_CAPABILITIES
from gossipgroups.testing import Constant, Line
from tests.calling.world import GROUP, URL, client_of, config_of, reply, simulated


def server_of(coordinator, member_id=None):
    config = config_of(lambda scope, receive, send: reply(send, "served"), port=80)
    return Server(config, coordinator, GROUP, member_id, skill="ocr")


@asynccontextmanager
async def running(server):
    server.should_exit = False
    serving = asyncio.create_task(server.serve())
    await asyncio.sleep(1)
    yield server
    server.should_exit = True
    await serving


async def published(coordinator):
    members = coordinator.get_members_with_capabilities(GROUP)  # trio's coordinator needs no `await`
    (capabilities,) = (await members if isawaitable(members) else members).values()
    return capabilities


@pytest.mark.long
@pytest.mark.parametrize(("port_name", "member_id"), [(SEALED_PORT, None), (PORT, "hosted")])
@simulated
async def test_update_replaces_all_but_the_port_and_the_server_keeps_the_result(world, port_name, member_id):
    async def program(coordinator):
        server = server_of(coordinator, member_id)
        mark = {}
        if port_name == PORT:
            server.admit_anyone()
            mark = {OPEN: True}
        async with running(server), client_of(httpx2, coordinator) as client:
            assert await coordinator.update_capabilities(GROUP, {"load": 3}, member_id=member_id)
            assert await published(coordinator) == {"load": 3, port_name: 80, **mark}
            assert (await client.get("/")).text == "served"
            await server.update(zone="b")
            assert await published(coordinator) == {"load": 3, "zone": "b", port_name: 80, **mark}
        server.config.port = 81
        async with running(server):
            assert await published(coordinator) == {"load": 3, "zone": "b", port_name: 81, **mark}
            await coordinator.update_capabilities(GROUP, {PORT: 18000}, member_id=member_id)
            assert await published(coordinator) == {port_name: 18000, **mark}

    await world.call(program)


@simulated
async def test_update_before_the_join_has_converged_keeps_the_port(world):
    async def program(coordinator):
        await coordinator.create_group(GROUP)
        server = server_of(coordinator)
        serving = asyncio.create_task(server.serve())
        while not await coordinator.get_members(GROUP):
            await asyncio.sleep(0.01)
        await coordinator.update_capabilities(GROUP, {"load": 3})
        assert await published(coordinator) == {"load": 3, SEALED_PORT: 80}
        server.should_exit = True
        await serving

    world.network.line = Line(latency=Constant(0.05))
    await world.call(program)


@simulated
async def test_update_neither_ends_a_drain_nor_carries_it_into_the_next_run(world):
    async def program(coordinator):
        async with running(server_of(coordinator)) as server:
            server.finish_conversations(lambda: False, timeout=2)
            await coordinator.update_capabilities(GROUP, {"load": 1})
            server.should_exit = True
            await asyncio.sleep(0.5)
            assert await published(coordinator) == {"load": 1, SEALED_PORT: 80, DRAINING: True}
            await coordinator.update_capabilities(GROUP, {})
            assert await published(coordinator) == {SEALED_PORT: 80, DRAINING: True}
            await coordinator.update_capabilities(GROUP, await published(coordinator))
        assert server.capabilities == {SEALED_PORT: 80}

    await world.call(program)


@simulated
async def test_update_that_leaves_no_place_for_the_port_is_refused(world):
    async def program(coordinator):
        async with running(server_of(coordinator)) as server:
            with pytest.raises(InvalidValue, match="callers need its port among them; pass a dict"):
                await coordinator.update_capabilities(GROUP, "idle")
            with pytest.raises(LimitExceeded):
                await coordinator.update_capabilities(GROUP, {"card": bytes(MAX_CAPABILITIES - 12)})
            assert await published(coordinator) == server.capabilities == {"skill": "ocr", SEALED_PORT: 80}

    await world.call(program)


@pytest.mark.long
@pytest.mark.parametrize("gap", ["expired lease", "restart"])
@simulated
async def test_update_keeps_the_port_after_a_gap_in_the_membership(world, gap):
    async def program():
        async with (
            get_coordinator(URL, "a", lease=5) as coordinator,
            running(server_of(coordinator)) as server,
        ):
            if gap == "restart":
                await coordinator.__aexit__(None, None, None)
                await coordinator.__aenter__()
                await coordinator.join_group(GROUP, server.capabilities, create=True)
            else:
                await asyncio.sleep(6)
                assert not await coordinator.get_members(GROUP)
            await coordinator.update_capabilities(GROUP, {"load": 3})
            coordinator.renew_lease()
            await asyncio.sleep(1)
            assert await published(coordinator) == {"load": 3, SEALED_PORT: 80}

    await world.network.run_asyncio("a", program)


@pytest.mark.parametrize("backend", ["asyncio", "trio"])
@simulated
async def test_advertised_member_keeps_its_latest_port_until_its_block_ends(world, backend):
    async def program(coordinator):
        async with advertised(coordinator, GROUP, {SEALED_PORT: 80, "skill": "ocr"}):
            with pytest.raises(MemberAlreadyJoined):
                async with advertised(coordinator, GROUP, {SEALED_PORT: 1}):
                    pass
            await coordinator.update_capabilities(GROUP, {"load": 1})
            assert await published(coordinator) == {"load": 1, SEALED_PORT: 80}
            await coordinator.update_capabilities(GROUP, {SEALED_PORT: 81})
            await coordinator.update_capabilities(GROUP, {"load": 2})
            assert await published(coordinator) == {"load": 2, SEALED_PORT: 81}
        await coordinator.join_group(GROUP)
        await coordinator.update_capabilities(GROUP, "idle")
        assert await published(coordinator) == "idle"

    await world.call(program, backend)


@pytest.mark.long
@simulated
async def test_server_joins_again_after_each_restart_of_its_coordinator(world):
    async def program(coordinator):
        async with running(server_of(coordinator)) as server:
            for load in (1, 2):
                await coordinator.__aexit__(None, None, None)
                await server.update(load=load)
                await coordinator.__aenter__()
                await asyncio.sleep(1)
                assert await published(coordinator) == {"skill": "ocr", "load": load, SEALED_PORT: 80}
            server.should_exit = True
            assert "is stopping" in latest_handle_of(coordinator).find_unreadiness()
        assert not await coordinator.get_members(GROUP)

    await world.call(program)


@simulated
async def test_server_whose_id_is_taken_during_a_restart_shuts_down(world):
    async def program(coordinator):
        serving = asyncio.create_task(server_of(coordinator, "billing").serve())
        await asyncio.sleep(1)
        await coordinator.__aexit__(None, None, None)
        world.serve("a", member_id="billing")
        await asyncio.sleep(1)
        await coordinator.__aenter__()
        with pytest.raises(MemberAlreadyJoined):
            await serving
        assert await coordinator.get_members(GROUP) == {"billing"}

    await world.call(program)
