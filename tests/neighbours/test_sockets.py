"""Servers and clients of other libraries, unmodified, on simulated sockets."""

import asyncio
import contextlib

import pytest
import trio

from gossipgroups.testing import BadLines, Crash, Heal, Partition, Schedule, Start, Stop, Wait
from tests.green.conftest import needs


async def in_aiohttp(host, record):
    import aiohttp
    from aiohttp import web

    async def handle(request):
        return web.Response(text="pong")

    if host == "server":
        (app := web.Application()).router.add_get("/", handle)
        await (runner := web.AppRunner(app)).setup()
        await web.TCPSite(runner, port=80).start()
        await asyncio.Event().wait()
    async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=2)) as session:
        while await asyncio.sleep(1, True):
            with contextlib.suppress(aiohttp.ClientError, TimeoutError):
                async with session.get("http://server") as response:
                    record(await response.text())


async def in_websockets(host, record):
    import websockets

    async def handle(connection):
        with contextlib.suppress(websockets.ConnectionClosed):
            await connection.send("pong")

    if host == "server":
        async with websockets.serve(handle, "0.0.0.0", 80):
            await asyncio.Event().wait()
    while await asyncio.sleep(1, True):
        with contextlib.suppress(OSError, websockets.WebSocketException):
            async with asyncio.timeout(2), websockets.connect("ws://server", proxy=None) as connection:
                record(await connection.recv())


async def in_redis(host, record):
    import redis.asyncio

    async def handle(reader, writer):
        with contextlib.closing(writer), contextlib.suppress(OSError, asyncio.CancelledError):
            while header := await reader.readline():
                words = [await reader.readline() for _ in range(2 * int(header[1:]))]
                writer.write(b"$4\r\npong\r\n" if words[1] == b"GET\r\n" else b"+OK\r\n")

    if host == "server":
        await asyncio.start_server(handle, None, 6379)
        await asyncio.Event().wait()
    async with redis.asyncio.Redis(host="server", protocol=2, socket_timeout=2) as store:
        while await asyncio.sleep(1, True):
            with contextlib.suppress(redis.RedisError):
                record((await store.get("ping")).decode())


async def in_hypercorn(host, record):
    import httpx
    import hypercorn.trio
    from starlette.applications import Starlette
    from starlette.responses import PlainTextResponse
    from starlette.routing import Route

    if host == "server":
        app = Starlette(routes=[Route("/", PlainTextResponse("pong"))])
        await hypercorn.trio.serve(app, hypercorn.Config.from_mapping(bind=["0.0.0.0:80"], errorlog=None))
        return
    async with httpx.AsyncClient(timeout=2, trust_env=False) as client:
        while True:
            await trio.sleep(1)
            with contextlib.suppress(httpx.TransportError):
                record((await client.get("http://server")).text)


@pytest.mark.parametrize("program", [in_aiohttp, in_websockets, in_redis, in_hypercorn])
def test_calls_stop_and_resume_with_the_faults(program):
    needs(program.__name__.removeprefix("in_"))
    replies = {}
    faults = [
        (Partition(frozenset({"server"})), Heal()),
        (Crash("server"), Start("server")),
        (Stop("server"), Start("server")),
    ]
    steps = [step for fault, end in faults for step in (fault, Wait(5), end, Wait(10))]
    Schedule(("server", "client"), (*steps, BadLines(0.2, 0.05), Wait(5), Crash("client"))).play(
        lambda host: program(host, lambda reply: replies.update({trio.current_time() - 5: reply})),
        backend="trio" if program is in_hypercorn else "asyncio",
        sockets=True,
        within=1,
    )
    assert set(replies.values()) == {"pong"}
    periods = {int(time // 5) for time in replies if time % 5 > 0.1}
    assert periods.isdisjoint({0, 3, 6})
    assert periods.issuperset({2, 5, 8})
