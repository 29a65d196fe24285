"""Both ends of a stream of server-sent events."""

import asyncio

import httpx2
from sse_starlette import EventSourceResponse

from tests.calling.world import client_of


async def event_source(scope, receive, send):
    """Sends an event a second, as many as the path says."""

    async def events():
        for _ in range(int(scope["path"][1:])):
            await asyncio.sleep(1)
            yield "x"

    await EventSourceResponse(events())(scope, receive, send)


def read_events(count):
    async def program(coordinator):
        async with client_of(httpx2, coordinator) as client:
            try:
                return (await client.get(f"/{count}")).text.count("x")
            except httpx2.TransportError:
                return "error"

    return program
