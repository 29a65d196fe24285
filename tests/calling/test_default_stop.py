"""What a `Server`'s stop finishes and what it cuts off, if the program sets nothing."""

import asyncio

import httpx2
import pytest
import trio
import uvicorn
from sse_starlette import EventSourceResponse
from starlette.background import BackgroundTask
from starlette.requests import Request
from starlette.responses import Response, StreamingResponse

from gossipgroups.calling.rules.choice import port_of
from gossipgroups.calling.server import advertising
from gossipgroups.calling.server import stop as server_stop
from tests.calling.sealed import Cluster, in_asyncio, until
from tests.calling.world import GROUP, client_of, simulated, trusting

pytestmark = pytest.mark.long

EVENTS = "text/event-stream"


async def stream(scope, receive, send):
    """Answers /COUNT/MEDIA/TYPE with a part a second."""
    count, _, media_type = scope["path"][1:].partition("/")

    async def parts():
        for _ in range(int(count)):
            yield "x"
            await asyncio.sleep(1)

    is_events = media_type == EVENTS
    response = EventSourceResponse(parts()) if is_events else StreamingResponse(parts(), 200, {}, media_type)
    await response(scope, receive, send)


async def count_parts(client, method, path):
    try:
        return (await client.request(method, path)).text.count("x")
    except httpx2.TransportError:
        return "error"


@pytest.mark.parametrize(
    ("method", "media_type"), [("POST", EVENTS), ("GET", "text/csv"), ("GET", "application/x-ndjson")]
)
@simulated
async def test_reply_is_finished_while_a_subscription_is_cut_off(world, caplog, method, media_type):
    async def program(coordinator):
        async with client_of(httpx2, coordinator) as client:
            reply = asyncio.create_task(count_parts(client, method, f"/25/{media_type}"))
            async with asyncio.timeout(10):
                assert await count_parts(client, "GET", f"/1000/{EVENTS}") == "error"
            assert await reply == 25
            await asyncio.sleep(1)
            assert "a" in world.exits

    caplog.set_level("INFO", "uvicorn.error")
    world.serve("a", stream)
    world.later(1, world.terminate, "a")
    await world.call(program)
    assert f"Finishing 1 request(s), such as '{method} /25/" in caplog.text
    assert "WARNING" not in caplog.text


@pytest.mark.parametrize("media_type", [EVENTS, "application/x-ndjson"])
@pytest.mark.parametrize(("setting", "limit"), [(None, 15), (4, 4)])
@simulated
async def test_endless_reply_fails_at_the_limit(world, monkeypatch, caplog, media_type, setting, limit):
    async def program(coordinator):
        async with client_of(httpx2, coordinator) as client:
            return await count_parts(client, "POST", f"/1000/{media_type}")

    monkeypatch.setattr(server_stop, "DEFAULT_WORK_LIMIT", 15)
    world.serve("a", stream, config={"timeout_graceful_shutdown": setting})
    world.later(1, world.terminate, "a")
    signalled = trio.current_time() + 2
    assert await world.call(program) == "error"
    await trio.sleep(1)
    assert limit <= world.exits["a"] - signalled < limit + 1.5
    assert caplog.text.count(f"still has 1 open requests after {limit} s") == 1


@pytest.mark.skipif(not hasattr(uvicorn.Config(stream), "timeout_lame_duck"), reason="uvicorn is too old")
@simulated
async def test_reply_that_begins_in_a_lame_duck_period_is_finished(world):
    async def program(coordinator):
        server = world.servers["a"]
        server.should_exit = True
        await asyncio.sleep(2)
        async with httpx2.AsyncClient(base_url=f"http://a:{port_of(server.capabilities)}") as direct:
            return await count_parts(direct, "POST", f"/12/{EVENTS}")

    world.serve("a", stream, config={"timeout_lame_duck": 3})
    assert await world.call(program) == 12


@pytest.mark.parametrize("has_tls", [False, True], ids=["plain", "TLS"])
@pytest.mark.parametrize("client", ["slow", "frozen"])
@simulated
async def test_streamed_reply_is_finished_unless_its_client_has_stopped_reading(
    world, certificate, client, has_tls
):
    async def flood(scope, receive, send):
        parts = [*[bytes(100_000)] * 100, b"the end"]

        async def produce():
            for part in parts:
                yield part

        await StreamingResponse(produce(), media_type=EVENTS)(scope, receive, send)

    async def program(coordinator):
        tls = {"ssl": trusting(certificate), "server_hostname": GROUP} if has_tls else {}
        reader, writer = await asyncio.open_connection("a", port_of(world.servers["a"].capabilities), **tls)
        writer.write(b"POST / HTTP/1.1\r\nHost: a\r\n\r\n")
        world.servers["a"].should_exit = True
        if client == "slow":
            for _ in range(10):
                await asyncio.sleep(3)
                await reader.readexactly(1_000_000)
            assert b"the end" in await reader.read()
        else:
            await asyncio.sleep(20)
            assert "a" in world.exits
        writer.transport.abort()

    world.serve("a", flood, config={"ssl_certfile": certificate} if has_tls else {})
    await world.call(program)


@pytest.mark.parametrize("loop", ["asyncio", "uvloop"])
@in_asyncio
async def test_sealed_server_on_real_sockets_finishes_only_the_reply_that_is_read(monkeypatch, loop):
    async def app(scope, receive, send):
        async def parts():
            yield "first"
            while scope["path"] == "/unread":
                yield bytes(100_000)
                await asyncio.sleep(0)
            await (may_end if scope["method"] == "POST" else asyncio.Event()).wait()
            yield "last"

        await StreamingResponse(parts(), media_type=EVENTS)(scope, receive, send)

    async def begin(method, path="/"):
        return await cluster.enter_async_context(client.stream(method, path))

    monkeypatch.setattr(advertising, "DRAIN_SHARE", 0)
    monkeypatch.setattr(server_stop, "MIN_STALL", 0)
    may_end = asyncio.Event()
    async with Cluster() as cluster:
        cluster.app, coordinator = app, await cluster.join("a")
        server, client = cluster.create_server(coordinator), await cluster.client_of(coordinator)
        serving = asyncio.create_task(server.serve())
        subscription, reply, _ = await begin("GET"), await begin("POST"), await begin("POST", "/unread")
        server.should_exit = True
        with pytest.raises(httpx2.TransportError):
            await subscription.aread()
        await until(lambda: len(server.server_state.connections) == 1)
        may_end.set()
        assert await reply.aread() == b"firstlast"
        await serving


@pytest.mark.parametrize("status", [200, 204])
@simulated
async def test_conversations_include_the_background_task_of_a_get_without_a_length(world, status):
    finished = []

    async def send_mail():
        await asyncio.sleep(8)
        finished.append(True)

    async def program(coordinator):
        world.servers["a"].finish_conversations(timeout=30)
        async with client_of(httpx2, coordinator) as client:
            await client.get("/")
        world.servers["a"].should_exit = True
        await asyncio.sleep(11)

    response = StreamingResponse(empty(), status, background=BackgroundTask(send_mail))
    world.serve("a", response, config={"timeout_graceful_shutdown": 2})
    await world.call(program)
    assert finished
    assert "a" in world.exits


async def empty():
    yield b""


def serve_sessions(world, name, **config):
    """Issue sessions whose POST /N takes N seconds, and whose GET is an endless event stream."""

    async def app(scope, receive, send):
        if scope["method"] == "GET":
            await stream(scope | {"path": f"/1000/{EVENTS}"}, receive, send)
            return
        await asyncio.sleep(float(scope["path"][1:] or 0))
        is_known = Request(scope).headers.get("mcp-session-id", name) == name
        await Response(None, 200 if is_known else 404, {"mcp-session-id": name})(scope, receive, send)

    world.serve(name, app, config)


async def open_session(world, client):
    """Return the headers of a session on "a", beside which "b" serves."""
    session = {"mcp-session-id": (await client.post("/")).headers["mcp-session-id"]}
    serve_sessions(world, "b")
    await asyncio.sleep(1)
    return session


@simulated
async def test_session_can_end_in_a_stop_while_new_ones_go_elsewhere(world, caplog):
    async def program(coordinator):
        async with client_of(httpx2, coordinator) as client:
            session = await open_session(world, client)
            world.terminate("a")
            for _ in range(6):
                await asyncio.sleep(1)
                assert (await client.post("/", headers=session)).status_code == 200
                assert (await client.post("/")).extensions["member_id"] == "b"
            await client.delete("/", headers=session)
            await asyncio.sleep(2)
            assert "a" in world.exits

    serve_sessions(world, "a")
    await world.call(program)
    assert "WARNING" not in caplog.text


@simulated
async def test_session_that_stays_open_gets_the_drain_timeout_only_once(world, caplog):
    async def program(coordinator):
        async with client_of(httpx2, coordinator) as client:
            session = await open_session(world, client)
            listening = asyncio.create_task(client.get("/", headers=session))
            world.terminate("a")
            await asyncio.sleep(9.5)
            assert "a" in await coordinator.get_members(GROUP)
            await asyncio.sleep(3.5)
            assert "a" in world.exits
            assert isinstance(listening.exception(), httpx2.TransportError)

    serve_sessions(world, "a")
    await world.call(program)
    assert caplog.text.count("leaves after 10 s, although 1 MCP sessions are open") == 1


@simulated
async def test_session_lasts_through_a_long_tool_and_the_request_that_follows_it(world):
    async def program(coordinator):
        async with client_of(httpx2, coordinator) as client:
            session = await open_session(world, client)
            tool = asyncio.create_task(client.post("/25", headers=session))
            world.terminate("a")
            await asyncio.sleep(22)
            assert (await client.post("/", headers=session)).status_code == 200
            assert (await tool).status_code == 200
            await asyncio.sleep(1)
            assert (await client.post("/", headers=session)).status_code == 200
            await asyncio.sleep(3)
            assert "a" in world.exits

    serve_sessions(world, "a")
    await world.call(program)


@simulated
async def test_session_whose_posts_overlap_does_not_prolong_the_stop(world):
    async def program(coordinator):
        async with client_of(httpx2, coordinator) as client:
            session, posts = await open_session(world, client), []
            world.terminate("a")
            for _ in range(22):
                posts.append(asyncio.create_task(client.post("/2", headers=session)))
                await asyncio.sleep(1)
            assert "a" in world.exits
            assert {reply.status_code for reply in await asyncio.gather(*posts)} == {200, 404}

    serve_sessions(world, "a")
    await world.call(program)


@pytest.mark.parametrize(("setting", "limit"), [(None, 22), (4, 14)])
@simulated
async def test_endless_tool_ends_at_the_limit(world, monkeypatch, setting, limit):
    async def program(coordinator):
        async with client_of(httpx2, coordinator) as client:
            session = await open_session(world, client)
            tool = asyncio.create_task(client.post("/1000", headers=session))
            world.terminate("a")
            await asyncio.sleep(limit)
            assert "a" not in world.exits
            await asyncio.sleep(2)
            assert "a" in world.exits
            await asyncio.gather(tool, return_exceptions=True)

    monkeypatch.setattr(server_stop, "DEFAULT_WORK_LIMIT", 20)
    serve_sessions(world, "a", timeout_graceful_shutdown=setting)
    await world.call(program)
