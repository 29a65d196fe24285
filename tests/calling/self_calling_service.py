"""A service that keeps calling its own group, on this release or the previous one.

Its arguments are a URL and its member's id. It prints a line of JSON for each order that it sends or
receives, and ends on SIGTERM.
"""

import asyncio
import json
import sys
from itertools import count

import httpx2
import uvicorn

import gossipgroups
from gossipgroups.calling import AsyncGroupTransport, Server

URL, NAME = sys.argv[1:]


def report(event, **fields):
    print(json.dumps({"event": event, **fields}), flush=True)


async def application(scope, receive, send):
    report("received", order=scope["path"])
    await asyncio.sleep(0.1)  # so that calls are open at every moment
    await send({"type": "http.response.start", "status": 204})
    await send({"type": "http.response.body"})


async def keep_ordering(client, numbers, server):
    while not server.should_exit:
        order = f"/{NAME}/{next(numbers)}"
        try:
            reply = (await client.post(order)).raise_for_status()
        except httpx2.HTTPError as error:
            report("failed", order=order, error=repr(error))
        else:
            report("confirmed", order=order, member=reply.extensions["member_id"])


async def main():
    config = uvicorn.Config(
        application, port=0, lifespan="off", log_level="warning", timeout_graceful_shutdown=30
    )
    async with gossipgroups.get_coordinator(URL, NAME) as coordinator:
        report("started", code=gossipgroups.__file__)
        server, numbers = Server(config, coordinator, "orders"), count()
        transport = AsyncGroupTransport(coordinator, "orders")
        async with httpx2.AsyncClient(transport=transport, base_url="http://orders", timeout=30) as client:
            await asyncio.gather(server.serve(), *(keep_ordering(client, numbers, server) for _ in range(2)))


asyncio.run(main())
