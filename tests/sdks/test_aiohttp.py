"""Through the real transports on aiohttp, a request that a member has read is never sent to another."""

import asyncio
import socket
from contextlib import AsyncExitStack
from importlib import import_module

import pytest

from gossipgroups import get_coordinator
from gossipgroups.calling import AsyncGroupTransport

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("sdks")]

URL = "gossip:///aiohttp?bind=127.0.0.1:0"


def httpx_aiohttp(coordinator):
    inner = import_module("httpx_aiohttp").AiohttpTransport()
    return import_module("httpx").AsyncClient(
        transport=AsyncGroupTransport(coordinator, "agents", transport=inner)
    )


def openai_aiohttp(coordinator):
    inner = import_module("openai._vendor.httpx_aiohttp").AiohttpTransport()
    transport = AsyncGroupTransport(coordinator, "agents", transport=inner)
    return import_module("openai").DefaultAioHttpClient(transport=transport)


async def outcomes_of(client_of, behaviours, method, count):
    """Call members that "answer", "refuse" connections, or "crash" on a request. Return who read what."""
    received, outcomes = [], []

    async def add_member(name, behaviour):
        async def handle(reader, writer):
            await reader.readuntil(b"order")
            received.append(name)
            if behaviour == "answer":
                writer.write(b"HTTP/1.1 204 No Content\r\nconnection: close\r\n\r\n")
            else:
                server.close()
            writer.close()

        listener = stack.enter_context(socket.socket())
        listener.bind(("127.0.0.1", 0))
        port = listener.getsockname()[1]
        if behaviour != "refuse":
            server = await stack.enter_async_context(await asyncio.start_server(handle, sock=listener))
        await coordinator.join_group("agents", {"port": port}, member_id=name, create=True)

    async with get_coordinator(URL, "client", seeds=()) as coordinator, AsyncExitStack() as stack:
        for number, behaviour in enumerate(behaviours):
            await add_member(f"{behaviour} {number}", behaviour)
        client = await stack.enter_async_context(client_of(coordinator))
        for _ in range(count):
            try:
                outcomes.append(
                    (await client.request(method, "http://agents/", content=b"order")).status_code
                )
            except Exception as error:
                outcomes.append(str(error))
    return received, outcomes


both = pytest.mark.parametrize("client_of", [httpx_aiohttp, openai_aiohttp])


@both
@pytest.mark.parametrize("method", ["POST", "PUT"])
def test_request_that_crashes_its_member_reaches_no_other(client_of, method):
    received, (outcome,) = asyncio.run(outcomes_of(client_of, ["crash"] * 3, method, count=1))
    assert len(received) == 1
    assert "may have taken effect" in outcome


@both
def test_post_that_is_refused_goes_to_another_member(client_of):
    received, outcomes = asyncio.run(outcomes_of(client_of, ["refuse", "refuse", "answer"], "POST", count=3))
    assert (len(received), outcomes) == (3, [204] * 3)
