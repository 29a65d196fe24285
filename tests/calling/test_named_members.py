"""`to` names a call's member, or narrows its choice."""

import asyncio
from contextlib import nullcontext

import anyio
import httpx
import pytest

from gossipgroups import InvalidValue
from gossipgroups.calling import Clients
from gossipgroups.calling.rules.choice import DRAINING
from tests.calling.world import GROUP, client_of, reply, simulated


def named(request):
    return request.headers.get("x-member")


async def post(client, member=None, **options):
    return (await client.post("/", headers={"x-member": member} if member else {}, **options)).text


@simulated
async def test_named_member_keeps_its_requests_through_a_join_and_failures(world):
    async def program(coordinator):
        async with client_of(httpx, coordinator, to=named, key=lambda request: request.url.query) as client:
            for key in range(8):
                await asyncio.sleep(0.3)
                assert await post(client, "a", params={"key": key}) == "a"

    world.serve("a")
    world.statuses["a"] = 503
    world.later(0.5, world.serve, "b")
    await world.call(program)


@pytest.mark.parametrize("backend", ["asyncio", "trio"])
@simulated
async def test_request_waits_for_a_named_member_that_is_not_yet_known(world, backend):
    async def program(coordinator):
        async with client_of(httpx, coordinator, to=named) as client:
            return await post(client, "b")

    world.serve("a")
    world.later(1, world.serve, "b")
    assert await world.call(program, backend) == "b"


@pytest.mark.long
@pytest.mark.parametrize("departure", ["stop", "crash", "leave of a hosted member"])
@simulated
async def test_request_fails_at_once_if_its_member_has_gone_even_if_this_client_never_saw_it(
    world, departure
):
    async def host_briefly(coordinator):
        async with coordinator.membership(GROUP, {"port": 1}, member_id="b"):
            await asyncio.sleep(1.2)
        await asyncio.Event().wait()

    async def program(coordinator):
        await asyncio.sleep(2)
        async with client_of(httpx, coordinator, to=named) as client:
            with anyio.fail_after(0.1), pytest.raises(httpx.ConnectError, match=r"'b' of .* has gone"):
                await post(client, "b")
        async with Clients(coordinator, GROUP, lambda host, port: nullcontext(), ()) as clients:
            with anyio.fail_after(0.1), pytest.raises(LookupError, match=r"'b' of .* has gone"):
                await clients.call(anyio.sleep, to="b")

    world.serve("a")
    if departure == "leave of a hosted member":
        world.start("c", host_briefly)
    else:
        world.serve("b")
        world.later(0.2, world.terminate if departure == "stop" else world.network.crash, "b")
    await world.call(program)
    assert world.received == []


@pytest.mark.long
@simulated
async def test_request_fails_at_once_if_its_member_died_before_this_process_started(world):
    async def program(coordinator):
        async with client_of(httpx, coordinator, to=named) as client:
            with anyio.fail_after(0.1), pytest.raises(httpx.ConnectError, match="has gone"):
                await post(client, "a")

    world.serve("a")
    world.later(0, world.network.crash, "a")
    await anyio.sleep(30)
    await world.call(program)


@pytest.mark.long
@simulated
async def test_request_for_a_lost_machine_fails_when_that_can_no_longer_return(world):
    async def program(coordinator):
        await asyncio.sleep(4)
        async with client_of(httpx, coordinator, to=named) as client:
            with anyio.fail_after(6), pytest.raises(httpx.ConnectError, match="has gone"):
                await post(client, "a")

    world.serve("a")
    world.later(0.5, world.lose, "a")
    await world.call(program)


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "cause"),
    [("typo", "no such member is known"), ("b", "'where' rejects"), ("c", "no valid 'port'")],
)
@simulated
async def test_named_member_has_no_substitute_and_the_error_gives_the_cause(world, name, cause):
    async def program(coordinator):
        await coordinator.join_group(GROUP, member_id="c")
        async with client_of(httpx, coordinator, 1, to=named, where=lambda name, _: name != "b") as client:
            with pytest.raises(httpx.ConnectError, match=f"member '{name}'.*{cause}"):
                await post(client, name)

    world.serve("a")
    world.serve("b")
    await world.call(program)
    assert world.received == []


@simulated
async def test_further_where_narrows_the_transports_own(world):
    async def program(coordinator):
        options = {"where": lambda name, _: name != "a", "to": lambda request: lambda name, _: name != "b"}
        async with client_of(httpx, coordinator, **options) as client:
            return {await post(client) for _ in range(4)}

    for name in "abc":
        world.serve(name)
    assert await world.call(program) == {"c"}


@simulated
async def test_draining_member_gets_only_calls_that_name_it_or_its_session(world):
    async def name_of(member):
        return member.name

    async def program(coordinator):
        async with client_of(httpx, coordinator, to=named) as client:
            session = (await client.post("/", headers={"x-member": "a"})).headers["mcp-session-id"]
            await world.servers["a"].update(**{DRAINING: True})
            assert {await post(client) for _ in range(4)} == {"b"}
            assert await post(client, "a") == "a"
            assert (await client.post("/", headers={"mcp-session-id": session})).text == "a"
        async with Clients(coordinator, GROUP, lambda host, port: nullcontext(), ()) as clients:
            assert {await clients.call(name_of) for _ in range(4)} == {"b"}
            async with clients.use(to=b"a") as member:
                assert member.name == "a"

    world.serve("a", lambda scope, receive, send: reply(send, "a", headers=[(b"mcp-session-id", b"1")]))
    world.serve("b")
    await world.call(program)


@pytest.mark.parametrize("result", [7, "", ["a"], asyncio.sleep])
@simulated
async def test_result_of_to_is_checked(world, result):
    async def program(coordinator):
        async with client_of(httpx, coordinator, to=lambda request: result) as client:
            with pytest.raises(InvalidValue, match="'to'"):
                await post(client)

    await world.call(program)


@simulated
async def test_cordoned_member_gets_only_the_calls_that_name_it(world):
    async def program(coordinator):
        async with client_of(httpx, coordinator, timeout=5, to=named) as client:
            assert [await post(client, name) for name in "ab"] == ["a", "b"]
            await coordinator.cordon("a")
            assert ({await post(client) for _ in range(20)}, await post(client, "a")) == ({"b"}, "a")
            await coordinator.cordon("b")
            with pytest.raises(httpx.TransportError, match="2 cordoned"):
                await post(client)
            await coordinator.uncordon("a")
            assert await post(client) == "a"

    world.serve("a")
    world.serve("b")
    await world.call(program)
