"""`AsyncGroupTransport` with real httpx, httpx2 and uvicorn, in virtual time."""

import asyncio
import gc
import logging
from collections import Counter

import anyio
import httpx
import httpx2
import pytest

from gossipgroups import owner
from tests.calling.world import GROUP, client_of, reply, simulated

everywhere = pytest.mark.parametrize(("http", "backend"), [(httpx, "trio"), (httpx2, "asyncio")])


async def names_of(client, count, interval=0.0, **options):
    names = []
    for _ in range(count):
        names.append((await client.post("/", **options)).text)
        await anyio.sleep(interval)
    return names


@everywhere
@simulated
async def test_requests_are_spread_and_an_unsent_post_goes_elsewhere(world, http, backend, caplog):
    async def chunks():
        yield b"or"
        yield b"der"

    async def program(coordinator):
        async with client_of(http, coordinator) as client:
            return [await client.post("/", content=chunks()) for _ in range(10)]

    world.serve("a")
    world.serve("b")
    world.serve("c", config={"host": "127.0.0.1"})
    responses = await world.call(program, backend)
    assert Counter(each.extensions["member_id"] for each in responses) == {"a": 5, "b": 5}
    assert world.received == [(each.text, "POST", b"order") for each in responses]
    assert "listens on 127.0.0.1" in caplog.text


def session_client(coordinator, unreachable):
    """Return a client of members that each issue one session. Connections to some hosts time out."""

    async def answer(request):
        host = request.url.host
        if host in unreachable:
            await asyncio.sleep(request.extensions["timeout"]["connect"])
            raise httpx2.ConnectTimeout("")
        await request.extensions["trace"]("http11.send_request_headers.started", {})
        await asyncio.sleep(float(request.url.query or 0))
        is_known = request.headers.get("mcp-session-id") in (None, host)
        return httpx2.Response(200 if is_known else 404, text=host, headers={"mcp-session-id": host})

    return client_of(httpx2, coordinator, 5, transport=httpx2.MockTransport(answer))


@pytest.mark.long
@pytest.mark.parametrize("is_draining", [False, True])
@simulated
async def test_mcp_session_survives_connections_that_time_out(world, is_draining):
    async def program(coordinator):
        async with session_client(coordinator, unreachable := set()) as client:
            first = await client.post("/")
            client.headers["mcp-session-id"] = first.headers["mcp-session-id"]
            tool = asyncio.create_task(client.post("/?10" if is_draining else "/"))
            world.servers[first.extensions["member_id"]].should_exit = is_draining
            await asyncio.sleep(1)
            unreachable.add(first.text)
            with pytest.raises(httpx2.ConnectTimeout, match="nothing was sent"):
                await client.post("/")
            unreachable.clear()
            assert (await client.post("/")).status_code == 200
            await tool

    world.serve("a")
    world.serve("b")
    await world.call(program)


@simulated
async def test_unsent_posts_keep_no_mcp_session_with_a_member_that_has_left(world):
    async def program(coordinator):
        async with session_client(coordinator, unreachable := set()) as client:
            first = await client.post("/")
            client.headers["mcp-session-id"] = first.headers["mcp-session-id"]
            unreachable.add(first.text)
            connecting = asyncio.create_task(client.post("/"))
            world.servers[first.extensions["member_id"]].should_exit = True
            await asyncio.sleep(1)
            with anyio.fail_after(0.1):
                assert (await client.post("/")).status_code == 404
            assert (await connecting).status_code == 404

    world.serve("a")
    world.serve("b")
    await world.call(program)


@simulated
async def test_member_whose_connections_take_long_is_not_avoided_for_ever(world):
    async def connect_slowly_to_b(request):
        name = "b" if request.url.host == world.network.address("b") else "a"
        if name == "b" and request.extensions["timeout"]["connect"] < 3:
            raise httpx2.ConnectTimeout("")
        return httpx2.Response(200, text=name)

    async def program(coordinator):
        async with client_of(
            httpx2, coordinator, transport=httpx2.MockTransport(connect_slowly_to_b)
        ) as client:
            return await names_of(client, 12, interval=0.5)

    world.serve("a")
    world.serve("b")
    assert set((await world.call(program))[-4:]) == {"a", "b"}


@pytest.mark.long
@simulated
async def test_failing_member_is_avoided_reported_and_used_again(world, caplog):
    async def program(coordinator):
        async with client_of(httpx2, coordinator) as client:
            during = await names_of(client, 20, interval=0.4)
            world.statuses.clear()
            await asyncio.sleep(15)
            await names_of(client, 16)  # its pause also lasts for a number of calls
            after = await names_of(client, 6)
            assert "succeed again" not in caplog.text
            await names_of(client, 30)
            return during, after

    caplog.set_level(logging.INFO, "gossipgroups.calling")
    world.serve("a")
    world.serve("b")
    world.statuses["b"] = 503
    during, after = await world.call(program)
    assert (during.count("b"), after.count("b")) == (3, 3)
    warning, recovery = (record for record in caplog.records if record.name == "gossipgroups.calling")
    assert (warning.levelname, warning.member_id, warning.reason) == ("WARNING", "b", "status 503")
    assert (recovery.levelname, recovery.member_id) == ("INFO", "b")


@simulated
async def test_member_that_hangs_is_avoided_by_a_caller_that_cancels(world):
    async def hang(scope, receive, send):
        await asyncio.Event().wait()

    async def program(coordinator):
        timeouts = 0
        async with client_of(httpx2, coordinator) as client:
            for _ in range(12):
                with anyio.move_on_after(2) as scope:
                    await client.post("/")
                timeouts += scope.cancelled_caught
        return timeouts

    world.serve("a")
    world.serve("b", hang)
    assert await world.call(program) == 1


@pytest.mark.long
@pytest.mark.parametrize(("headers", "calls_to_b"), [({}, 1), ({"mcp-session-id": "unknown"}, 6)])
@simulated
async def test_silence_after_the_headers_is_a_failure_except_in_a_sessions_stream(world, headers, calls_to_b):
    async def hang(scope, receive, send):
        await send({"type": "http.response.start", "status": 200})
        await asyncio.Event().wait()

    async def program(coordinator):
        timeouts = 0
        async with client_of(httpx2, coordinator) as client:
            for _ in range(12):
                with anyio.move_on_after(2) as scope:
                    await client.get("/", headers=headers)
                timeouts += scope.cancelled_caught
        return timeouts

    world.serve("a")
    world.serve("b", hang)
    assert await world.call(program) == calls_to_b


@simulated
async def test_user_who_keeps_pressing_stop_keeps_the_owner(world):
    async def program(coordinator):
        async with client_of(httpx2, coordinator, key=lambda request: "conversation") as client:
            for _ in range(8):
                with anyio.move_on_after(1):
                    await client.post("/reply/5")

    world.serve("a")
    world.serve("b")
    await world.call(program)
    assert [name for name, _, _ in world.received] == [owner(["a", "b"], "conversation")] * 8


@pytest.mark.long
@pytest.mark.parametrize(("method", "deliveries"), [("GET", 2), ("POST", 1), ("PUT", 1)])
@simulated
async def test_only_a_get_that_was_cut_off_is_repeated(world, method, deliveries):
    async def program(coordinator):
        async with client_of(httpx2, coordinator) as client:
            try:
                return (await client.request(method, "/reply/3")).text
            except httpx2.TransportError as error:
                return str(error)

    world.serve("a")
    world.later(0.5, world.serve, "b")
    world.later(2, world.network.crash, "a")
    result = await world.call(program)
    assert len(world.received) == deliveries
    assert result == "b" if method == "GET" else "member 'a' of group 'agents' at 10.0.0.3:" in result


@pytest.mark.long
@everywhere
@pytest.mark.parametrize(("path", "drains"), [("/reply/100", False), ("/stream/100", True)])
@simulated
async def test_call_to_a_lost_machine_ends_with_its_node(world, http, backend, path, drains):
    async def program(coordinator):
        async with client_of(http, coordinator) as client:
            with anyio.fail_after(15), pytest.raises(http.ReadError, match=r"'a'.*declared dead"):
                await client.post(path)

    world.serve("a")
    if drains:
        world.later(1, world.terminate, "a")
    world.later(3, world.lose, "a")
    await world.call(program, backend)


@pytest.mark.long
@everywhere
@simulated
async def test_reply_that_has_arrived_outlives_its_node(world, http, backend):
    async def program(coordinator):
        async with client_of(http, coordinator) as client, client.stream("GET", "/stream/2") as response:
            await anyio.sleep(15)
            assert [node.name for node in coordinator.nodes() if not node.status.live] == ["a"]
            return await response.aread()

    world.serve("a")
    world.later(3, world.lose, "a")
    assert await world.call(program, backend) == b"x\nx\n"


@pytest.mark.long
@simulated
async def test_posts_that_never_reach_a_lost_machine_go_elsewhere(world):
    async def post(coordinator, delay):
        await asyncio.sleep(delay)
        async with client_of(httpx2, coordinator, key=lambda request: key) as client:
            return (await client.post("/")).text

    async def program(coordinator):
        return await asyncio.gather(*(post(coordinator, 1 + number / 2) for number in range(14)))

    key = "conversation"
    lost = owner(["a", "b"], key)
    world.serve("a")
    world.serve("b")
    world.later(0.5, world.lose, lost)
    assert set(await world.call(program)) == {"a", "b"} - {lost}


@everywhere
@simulated
async def test_inner_transport_can_read_the_content_of_a_request(world, http, backend):
    class Echo(http.AsyncBaseTransport):
        async def handle_async_request(self, request):
            return http.Response(200, content=request.content)

    async def program(coordinator):
        return (await client_of(http, coordinator, transport=Echo()).post("/", content=b"signed")).content

    world.serve("a")
    assert await world.call(program, backend) == b"signed"


@simulated
async def test_connection_may_take_as_long_as_the_client_allows(world):
    class SlowLink(httpx2.AsyncBaseTransport):
        async def handle_async_request(self, request):
            await asyncio.sleep(min(3, limit := request.extensions["timeout"]["connect"]))
            if limit < 3:
                raise httpx2.ConnectTimeout("")
            return httpx2.Response(200)

    async def program(coordinator):
        assert (await client_of(httpx2, coordinator, 10, transport=SlowLink()).post("/")).is_success
        with pytest.raises(httpx2.ConnectTimeout, match=r"'a'.*nothing was sent"):
            await client_of(httpx2, coordinator, 1, transport=SlowLink()).post("/")

    world.serve("a")
    await world.call(program)


@simulated
async def test_key_and_where_select_members_whatever_the_others_publish(world):
    async def program(coordinator):
        for name, odd in {"x": None, "y": {"port": "http"}, "z": {"port": 1, "skills": 3}}.items():
            await coordinator.join_group(GROUP, odd, member_id=name)
        options = {
            "key": lambda request: request.url.query,
            "where": lambda name, its: "ocr" in its["skills"],
        }
        async with client_of(httpx2, coordinator, **options) as client:
            return [(await client.post(f"/?{key}")).text for key in range(12)]

    world.serve("a", skills=["ocr"], load="3")
    world.serve("b", skills=["ocr"])
    world.serve("c", skills=[])
    assert await world.call(program) == [owner(["a", "b"], key) for key in range(12)]


@simulated
async def test_request_waits_for_a_member_and_then_says_why_there_is_none(world):
    async def program(coordinator):
        async with client_of(httpx2, coordinator, timeout=3) as client:
            assert (await client.post("/")).text == "a"
        started = anyio.current_time()
        async with client_of(httpx2, coordinator, timeout=3, where=lambda *_: False) as client:
            with pytest.raises(httpx2.ConnectError, match="'agents': it has 1 member: 1 rejected by 'where'"):
                await client.post("/")
        assert anyio.current_time() - started == pytest.approx(3)

    world.later(1, world.serve, "a")
    await world.call(program)


@pytest.mark.long
@simulated
async def test_response_is_load_until_it_is_closed_or_collected(world):
    async def program(coordinator):
        async with client_of(httpx2, coordinator) as client:
            for end in ("close", "drop"):
                response = await client.send(client.build_request("GET", "/stream/50"), stream=True)
                assert response.extensions["member_id"] not in await names_of(client, 3)
                if end == "close":
                    await response.aclose()
                else:
                    del response
                    gc.collect()
                assert set(await names_of(client, 2)) == {"a", "b"}

    world.serve("a")
    world.serve("b")
    await world.call(program)


@pytest.mark.long
@simulated
async def test_mcp_session_stays_with_its_member_while_a_call_is_open(world):
    def with_sessions(name):
        async def app(scope, receive, send):
            own = name.encode() + b"~1"
            is_known = dict(scope["headers"]).get(b"mcp-session-id") in (None, own)
            await asyncio.sleep(float(scope["query_string"] or 0))
            await reply(send, name, 200 if is_known else 404, [(b"Mcp-Session-Id", own)])

        return app

    async def program(coordinator):
        async with client_of(httpx2, coordinator) as client:
            first = await client.post("/")
            client.headers["mcp-session-id"] = first.headers["mcp-session-id"]
            assert await names_of(client, 3) == [first.text] * 3
            tool = asyncio.create_task(client.post("/?14"))
            await asyncio.sleep(0.1)
            world.servers[first.text].should_exit = True
            await asyncio.sleep(12)
            assert first.text not in await coordinator.get_members(GROUP)
            assert await names_of(client, 1) == [first.text]
            assert (await tool).status_code == 200
            assert (await client.post("/")).status_code == 404

    for name in "ab":  # without this limit, a server would stay a member during the call
        world.serve(name, with_sessions(name), config={"timeout_graceful_shutdown": 8})
    await world.call(program)


@simulated
async def test_key_returns_to_a_full_member_when_its_streams_end(world):
    async def program(coordinator):
        async with client_of(httpx2, coordinator, key=lambda request: "user") as client:
            owner = (await client.post("/")).text
            streams = [asyncio.create_task(client.post("/stream/4")) for _ in range(5)]
            await asyncio.sleep(1)
            world.statuses[owner] = 503
            assert [(await client.post("/")).status_code for _ in range(4)] == [503, 503, 503, 200]
            await asyncio.gather(*streams)
            world.statuses.clear()
            assert (await client.post("/")).text == owner

    world.serve("a")
    world.serve("b")
    await world.call(program)
