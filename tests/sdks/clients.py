"""The callers. Each client yields a function that makes one call, and returns the parts of its reply.

No client repeats a call, so that every failure shows, and none has a timeout, so that every hang does.
"""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, nullcontext
from functools import partial
from itertools import count

import grpc
import httpx
import httpx2
import mcp
import openai
import openai.resources.chat  # which each forked process would otherwise import in its first call
import websockets.asyncio.client
from a2a.client import ClientConfig, create_client
from a2a.helpers import get_message_text, new_text_message
from a2a.types import Role, SendMessageRequest, TaskState
from mcp.client.streamable_http import streamable_http_client

import gossipgroups
from gossipgroups.calling import AsyncGroupTransport, Clients, GroupTransport, grpc_channel
from tests.sdks.work import CONCURRENCY, GROUPS, PATIENCE, WEB_ADDRESS

OPENAI_OPTIONS = {"base_url": "http://agents/v1", "api_key": "unused", "max_retries": 0, "timeout": None}


def prompt(call):
    return {"model": "model", "messages": [{"role": "user", "content": call}]}


def contents(chunks):
    return [chunk.choices[0].delta.content for chunk in chunks if chunk.choices[0].finish_reason is None]


def async_openai(coordinator):
    http = httpx2.AsyncClient(transport=AsyncGroupTransport(coordinator, "agents"))
    return openai.AsyncOpenAI(http_client=http, **OPENAI_OPTIONS)


@asynccontextmanager
async def openai_whole(coordinator):
    async def request(call):
        completion = await client.chat.completions.create(**prompt(call))
        return completion.choices[0].message.content.split()

    async with async_openai(coordinator) as client:
        yield request


@asynccontextmanager
async def openai_stream(coordinator):
    async def request(call):
        stream = await client.chat.completions.create(**prompt(call), stream=True)
        return contents([chunk async for chunk in stream])

    async with async_openai(coordinator) as client:
        yield request


@asynccontextmanager
async def openai_stream_in_threads(coordinator):
    def request(call):
        return contents(client.chat.completions.create(**prompt(call), stream=True))

    http = httpx2.Client(transport=GroupTransport(coordinator, "agents"))
    with openai.OpenAI(http_client=http, **OPENAI_OPTIONS) as client:
        yield partial(asyncio.to_thread, request)


@asynccontextmanager
async def a2a_stream(coordinator):
    async def request(call):
        message = SendMessageRequest(message=new_text_message(call, role=Role.ROLE_USER))
        _task, *updates = [event.status_update.status async for event in client.send_message(message)]
        if not updates or updates[-1].state != TaskState.TASK_STATE_COMPLETED:
            return ["an incomplete task"]
        return [get_message_text(status.message) for status in updates[:-1]]

    transport = AsyncGroupTransport(coordinator, "agents")
    async with httpx.AsyncClient(transport=transport, timeout=httpx.Timeout(None)) as http:
        client = await create_client("http://agents", ClientConfig(httpx_client=http))
        yield request


@asynccontextmanager
async def mcp_tool(coordinator):
    async def request(call):
        return (await client.call_tool("answer", {"call": call})).content[0].text.split()

    http = httpx2.AsyncClient(transport=AsyncGroupTransport(coordinator, "agents"), timeout=None)
    # By default, one failed call would close the client, with its calls to all other members.
    streams = streamable_http_client("http://agents/mcp", http_client=http, keep_open_on_network_error=True)
    async with http, mcp.Client(streams) as client:
        yield request


@asynccontextmanager
async def flask_view(_coordinator):
    """An ordinary client of `web.py`, whose workers call the group."""

    async def request(call):
        return (await http.post("/", content=call)).raise_for_status().json()

    async def is_listening():
        try:
            await http.head("/")
        except httpx2.ConnectError:
            return False
        return True

    options = {"headers": {"connection": "close"}, "timeout": None, "trust_env": False}
    async with httpx2.AsyncClient(base_url=f"http://{WEB_ADDRESS}", **options) as http:
        async with asyncio.timeout(PATIENCE):
            while not await is_listening():
                await asyncio.sleep(0.1)
        yield request


@asynccontextmanager
async def http2_stream(coordinator):
    async def request(call):
        async with http.stream("POST", "http://http2/", content=call) as response:
            assert response.raise_for_status().http_version == "HTTP/2"
            return [line async for line in response.aiter_lines()]

    inner = httpx2.AsyncHTTPTransport(http1=False, http2=True)
    transport = AsyncGroupTransport(coordinator, "http2", transport=inner)
    async with httpx2.AsyncClient(transport=transport, timeout=None) as http:
        yield request


@asynccontextmanager
async def http2_stream_in_threads(coordinator):
    """Each open call has its own client, because httpx2's HTTP/2 connections are not thread-safe.

    See https://github.com/pydantic/httpx2/pull/1153.
    """

    def stream(http, call):
        with http.stream("POST", "http://http2/", content=call) as response:
            assert response.raise_for_status().http_version == "HTTP/2"
            return list(response.iter_lines())

    async def request(call):
        http = idle.pop()
        try:
            return await asyncio.to_thread(stream, http, call)
        finally:
            idle.append(http)

    def new_client():
        inner = httpx2.HTTPTransport(http1=False, http2=True)
        return httpx2.Client(transport=GroupTransport(coordinator, "http2", transport=inner), timeout=None)

    with ExitStack() as stack:
        idle = [stack.enter_context(new_client()) for _ in range(CONCURRENCY)]
        yield request


@asynccontextmanager
async def websocket(coordinator):
    def connect(host, port, tls):
        return nullcontext(
            partial(websockets.asyncio.client.connect, f"wss://{host}:{port}/websocket", ssl=tls)
        )

    async def request(call):
        # A lost machine never answers the closing handshake, which would delay the error by 10 s.
        options = {"close_timeout": 1, "open_timeout": None, "ping_interval": None, "proxy": None}
        async with (
            clients.use() as member,
            member.client(**options) as connection,
        ):
            await connection.send(call)
            return [part async for part in connection]

    async with Clients(
        coordinator, "agents", connect, (OSError, websockets.ConnectionClosedError)
    ) as clients:
        yield request


@asynccontextmanager
async def grpc_stream(coordinator):
    connect = partial(grpc_channel, options=[("grpc.enable_http_proxy", 0)])

    def is_broken(error):
        return isinstance(error, grpc.RpcError) and error.code() == grpc.StatusCode.UNAVAILABLE

    async def request(call):
        async with clients.use() as member:
            return [part.decode() async for part in member.client.unary_stream("/Agent/Parts")(call.encode())]

    async with Clients(coordinator, "grpc", connect, is_broken) as clients:
        yield request


CLIENTS = {
    client.__name__: client
    for client in (
        openai_whole,
        openai_stream,
        openai_stream_in_threads,
        a2a_stream,
        mcp_tool,
        flask_view,
        http2_stream,
        http2_stream_in_threads,
        websocket,
        grpc_stream,
    )
}


async def keep_calling(name, request, numbers, journal):
    for number in numbers:
        call = f"{name}/{number}"
        journal.write("began", call=call)
        try:
            journal.write("ended", call=call, parts=await request(call), error=None)
        except Exception as error:
            journal.write("ended", call=call, parts=None, error=repr(error))
            await asyncio.sleep(0.1)


async def report_views(coordinator, group, journal):
    async for view in coordinator.views(group):
        journal.write_view(group, view)


async def report_deaths(coordinator, journal):
    async with coordinator.events() as events:
        async for event in events:
            if isinstance(event, gossipgroups.NodeFailed):
                journal.write("death")


async def call_forever(url, journal):
    """Run all clients. This node is the seed."""
    journal.write("clients", names=list(CLIENTS))
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(len(CLIENTS) * CONCURRENCY))
    async with (
        gossipgroups.get_coordinator(url, "caller", seeds=()) as coordinator,
        AsyncExitStack() as clients,
        asyncio.TaskGroup() as tasks,
    ):
        tasks.create_task(report_deaths(coordinator, journal))
        for group in GROUPS:
            tasks.create_task(report_views(coordinator, group, journal))
        async with asyncio.timeout(PATIENCE):
            for group in GROUPS:
                await anext(coordinator.views(group, min_members=1))
        for name, open_client in CLIENTS.items():
            request, numbers = await clients.enter_async_context(open_client(coordinator)), count()
            for _ in range(CONCURRENCY):
                tasks.create_task(keep_calling(name, request, numbers, journal))
