"""A `Server` that finishes its conversations before it leaves, in virtual time."""

import asyncio
import signal
from contextlib import asynccontextmanager, suppress
from itertools import count

import httpx2
import pytest
import trio

from gossipgroups import InvalidValue, LimitExceeded, get_coordinator
from gossipgroups.calling import Server
from gossipgroups.calling.rules.choice import DRAINING, SEALED_PORT
from gossipgroups.calling.server.conversations import SESSION_IDLE_TIME, Conversations
from gossipgroups.protocol.registers import MAX_CAPABILITIES, encode_capabilities
from gossipgroups.testing import Constant, Line
from tests.calling.world import GROUP, config_of, read_body, reply, simulated

LEAVE_TIME = 2
"""Seconds from the end of the conversations to the exit of an idle server."""
STREAM_HEADERS = {
    "events": [(b"content-type", b"text/event-stream")],
    "lines": [(b"content-type", b"application/x-ndjson")],
    "file": [(b"Content-Length", b"4")],
    "compressed": [(b"content-encoding", b"identity")],
    "attachment": [(b"content-disposition", b"attachment")],
}
A2A = {"a2a-version": "1.0"}


async def stream(receive, send, headers, seconds):
    await read_body(receive)
    await send({"type": "http.response.start", "status": 200, "headers": iter(headers)})
    await asyncio.sleep(seconds)
    await send({"type": "http.response.body", "body": b"done"})


def make_app():
    """Answers /STATUS/SECONDS. A request without a session gets a new one, if its query asks for that.

    With a key of `STREAM_HEADERS` in place of the status, it sends the headers at once.
    """
    numbers = count(1)

    async def app(scope, receive, send):
        status, seconds, *_ = scope["path"][1:].split("/")
        if status in STREAM_HEADERS:
            await stream(receive, send, STREAM_HEADERS[status], int(seconds))
            return
        await asyncio.sleep(float(seconds))
        issued = [(b"Mcp-Session-Id", b"%d" % next(numbers))] if scope["query_string"] else []
        await reply(send, "done", int(status), iter(issued))

    return app


class Agent:
    """A running server, and a client outside the group."""

    def __init__(self, coordinator, server, http):
        self.coordinator, self.server, self.http = coordinator, server, http
        self.serving = asyncio.create_task(server.serve())

    async def published(self):
        return (await self.coordinator.get_members_with_capabilities(GROUP)).get("client")

    async def exits_within(self, seconds):
        await asyncio.wait([self.serving], timeout=seconds)
        return self.serving.done()


@asynccontextmanager
async def agent_of(coordinator, is_done=None, limit=60, **config):
    server = Server(config_of(make_app(), port=80, **config), coordinator, GROUP, skill="ocr")
    server.finish_conversations(is_done, timeout=limit)
    async with httpx2.AsyncClient(base_url="http://client", verify=False, timeout=None) as http:
        agent = Agent(coordinator, server, http)
        await asyncio.sleep(1)
        yield agent
        assert await agent.exits_within(LEAVE_TIME)
        await agent.serving
        assert await agent.published() is None


@pytest.mark.long
@pytest.mark.parametrize("kind", ["plain", "async"])
@simulated
async def test_server_stays_as_a_draining_member_until_the_application_is_done(world, kind, caplog):
    conversations = {"open"}

    async def ask_store():
        await asyncio.sleep(0.01)
        return not conversations

    async def program(coordinator):
        is_done = ask_store if kind == "async" else lambda: not conversations
        async with agent_of(coordinator, is_done) as agent:
            assert await agent.published() == {"skill": "ocr", SEALED_PORT: 80}
            signal.raise_signal(signal.SIGTERM)
            assert not await agent.exits_within(12)  # longer than the limit for requests
            await agent.server.update(load=1)
            assert await agent.published() == {"skill": "ocr", SEALED_PORT: 80, "load": 1, DRAINING: True}
            slow = asyncio.create_task(agent.http.post("/200/7"))  # that limit counts from the leave
            conversations.clear()
            assert (await slow).is_success

    await world.call(program)
    assert "WARNING" not in caplog.text


@simulated
async def test_application_is_asked_once_the_requests_on_their_way_are_answered(world):
    asked = []

    async def program(coordinator):
        async with agent_of(coordinator, lambda: asked.append(1) or True) as agent:
            agent.server.should_exit = True
            await asyncio.sleep(0.9)  # this request was on its way
            late = asyncio.create_task(agent.http.post("/200/5"))
            await asyncio.sleep(4.5)
            assert not asked
            await late

    await world.call(program)
    assert asked


@simulated
async def test_application_is_asked_a_second_after_a_distant_caller_has_heard(world):
    heard, asked = [], []

    async def sees_drain(coordinator):
        if GROUP not in await coordinator.get_groups():
            return False
        return DRAINING in (await coordinator.get_members_with_capabilities(GROUP)).get("client", ())

    async def caller(coordinator):
        # Calls follow the local view, whereas `views` also waits until this node knows of the convergence.
        while not await sees_drain(coordinator):
            await asyncio.sleep(0.01)
        heard.append(trio.current_time())
        await asyncio.Event().wait()

    async def program(coordinator):
        async with agent_of(coordinator, lambda: asked.append(trio.current_time()) or True) as agent:
            agent.server.should_exit = True
            await agent.exits_within(10)

    world.network.line = Line(latency=Constant(0.05))
    world.start("a", caller)
    await world.call(program)
    assert asked[0] >= heard[0] + 1


@simulated
async def test_requests_that_continue_conversations_do_not_prolong_the_wait(world):
    async def program(coordinator):
        async with agent_of(coordinator) as agent:
            agent.server.should_exit = True
            await asyncio.sleep(0.5)
            requests = []
            while await agent.published():
                requests.append(asyncio.create_task(agent.http.post("/200/1")))
                await asyncio.sleep(0.4)
            assert len(requests) < 8
            await asyncio.gather(*requests)

    await world.call(program)


async def in_pieces(body):
    for start in range(0, len(body), 10):
        yield body[start : start + 10]
        await asyncio.sleep(0.01)


@pytest.mark.long
@pytest.mark.parametrize(
    ("method", "path", "options"),
    [
        ("POST", "/events/14", {"headers": {"mcp-method": "tools/call"}}),
        ("POST", "/events/14", {"headers": A2A, "json": {"method": "SendStreamingMessage"}}),
        ("POST", "/events/14", {"headers": A2A, "json": ["SubscribeToTask"]}),
        ("POST", "/events/14", {"headers": A2A, "content": b"[" * 100_000}),
        ("POST", "/events/14/message:stream", {"headers": A2A}),
        ("POST", "/lines/14", {}),
        ("GET", "/file/14", {}),
        ("GET", "/compressed/14", {}),
        ("GET", "/attachment/14", {}),
        ("GET", "/200/14", {}),
    ],
)
@simulated
async def test_server_stays_until_a_reply_that_has_begun_has_ended(world, caplog, method, path, options):
    async def program(coordinator):
        async with agent_of(coordinator) as agent:
            call = asyncio.create_task(agent.http.request(method, path, **options))
            agent.server.should_exit = True
            await asyncio.sleep(13)
            assert await agent.published()
            assert (await call).text == "done"

    await world.call(program)
    assert "WARNING" not in caplog.text


@pytest.mark.long
@pytest.mark.parametrize(
    ("method", "path", "headers", "body", "seconds"),
    [
        ("POST", "", {"mcp-method": "subscriptions/listen"}, b"", 3),
        ("GET", "", {}, b"", 10),
        ("POST", "/tasks/17:subscribe", A2A, b"", 10),
        ("POST", "", A2A, b'{"params": {"id": "17"}, "method": "SubscribeToTask"}', 10),
        ("POST", "", {}, b'{"method": "tasks/resubscribe"}', 10),  # A2A 0.3 has no version header
    ],
)
@simulated
async def test_subscription_does_not_hold_the_stop(world, method, path, headers, body, seconds):
    async def program(coordinator):
        async with agent_of(coordinator) as agent:
            options = {"headers": headers, "content": in_pieces(body)}
            call = asyncio.create_task(agent.http.request(method, f"/events/1000{path}", **options))
            agent.server.should_exit = True
            assert await agent.exits_within(seconds)
            with pytest.raises(httpx2.RemoteProtocolError):
                await call

    await world.call(program)


@pytest.mark.long
@pytest.mark.parametrize("begins", ["before the stop", "during the wait"])
@simulated
async def test_endless_get_of_any_media_type_gets_only_the_usual_stop(world, begins):
    async def program(coordinator):
        calls = []
        async with agent_of(coordinator, lambda: calls, timeout_graceful_shutdown=2) as agent:
            agent.server.should_exit = True
            if begins == "during the wait":
                await asyncio.sleep(3)
            calls.append(asyncio.create_task(agent.http.get("/lines/1000")))
            assert await agent.exits_within(8)
            with pytest.raises(httpx2.RemoteProtocolError):
                await calls[0]

    await world.call(program)


@pytest.mark.long
@pytest.mark.parametrize(("limit", "is_finished"), [(60, True), (6, False)])
@simulated
async def test_request_that_begins_during_the_wait_has_the_rest_of_the_timeout(
    world, caplog, limit, is_finished
):
    heartbeats = []

    async def notify():
        heartbeats.append(trio.current_time())

    async def program(coordinator):
        config = {"callback_notify": notify, "timeout_notify": 0, "timeout_graceful_shutdown": 8}
        calls = []
        async with agent_of(coordinator, lambda: calls, limit, **config) as agent:
            agent.server.should_exit = True
            await asyncio.sleep(3)
            calls.append(asyncio.create_task(agent.http.post("/events/20")))
            await asyncio.wait(calls)
            assert (calls[0].exception() is None) == is_finished
            assert (trio.current_time() - heartbeats[-1] < 2) == is_finished

    await world.call(program)
    assert ("still has 1 open requests" not in caplog.text) == is_finished


@pytest.mark.long
@pytest.mark.parametrize(("method", "status"), [("DELETE", 200), ("DELETE", 405), ("POST", 404)])
@simulated
async def test_server_stays_until_its_last_mcp_session_ends(world, method, status):
    async def program(coordinator):
        async with agent_of(coordinator, lambda: True) as agent:
            sessions = [(await agent.http.post("/200/0?new")).headers["mcp-session-id"] for _ in range(2)]
            await agent.http.post("/400/0?new")  # a refused start opens none
            agent.server.should_exit = True
            for session in sessions:
                await agent.http.post("/500/0", headers={"mcp-session-id": session})
                assert not await agent.exits_within(5)
                await agent.http.request(method, f"/{status}/0", headers={"mcp-session-id": session})

    await world.call(program)


async def test_session_without_requests_is_forgotten(autojump_clock, nursery):
    async def app(scope, receive, send):
        await reply(send, "", headers=[(b"mcp-session-id", scope["path"])])
        if scope["method"] == "GET":
            await trio.sleep_forever()

    async def ignore(message):
        pass

    async def request(method, name, *, is_new=False):
        headers = [] if is_new else [(b"mcp-session-id", name)]
        scope = {"type": "http", "method": method, "path": name, "headers": headers}
        await conversations(scope, None, ignore)

    conversations = Conversations(app)
    for name in (b"listening", b"used", b"abandoned"):
        await request("POST", name, is_new=True)
    nursery.start_soon(request, "GET", b"listening")
    await trio.sleep(SESSION_IDLE_TIME - 1)
    await request("POST", b"used")
    assert conversations.count_sessions() == 3
    await trio.sleep(2)
    assert conversations.count_sessions() == 2
    await trio.sleep(SESSION_IDLE_TIME)
    assert conversations.count_sessions() == 1


async def await_cancelled_task():
    task = asyncio.create_task(asyncio.sleep(1))
    task.cancel()
    await task


@pytest.mark.long
@pytest.mark.parametrize(
    ("is_done", "path", "reason"),
    [
        (lambda: False, "/200/0", "is_done returned false"),
        (lambda: 1 / 0, "/200/0", "is_done raised ZeroDivisionError"),
        (lambda: asyncio.Event().wait(), "/200/0", "is_done has not returned"),
        (None, "/200/0?new", "1 MCP sessions are open"),
        (await_cancelled_task, "/200/0", "is_done raised CancelledError"),
        (None, "/200/6", "1 requests from before the stop have no reply or have not ended, such as 'POST /2"),
    ],
)
@simulated
async def test_limit_ends_the_wait_with_a_warning_that_gives_the_cause(world, caplog, is_done, path, reason):
    async def program(coordinator):
        async with agent_of(coordinator, is_done, limit="5s") as agent:
            request = asyncio.create_task(agent.http.post(path))
            agent.server.should_exit = True
            await asyncio.sleep(4.9)
            assert await agent.published()
        await request

    await world.call(program)
    assert caplog.text.count(f"leaves after 5 s, although {reason}") == 1
    assert caplog.text.count("Traceback") == reason.count("raised")


@pytest.mark.parametrize("end", ["second Ctrl-C", "cancellation"])
@simulated
async def test_impatient_stop_skips_the_conversations(world, end, caplog):
    async def program(coordinator):
        server = Server(config_of(make_app()), coordinator, GROUP)
        server.finish_conversations(asyncio.Event().wait, timeout=60)
        agent, tasks = Agent(coordinator, server, None), asyncio.all_tasks()
        await asyncio.sleep(1)
        signal.raise_signal(signal.SIGINT)
        assert not await agent.exits_within(3)
        if end == "cancellation":
            agent.serving.cancel()
        else:
            signal.raise_signal(signal.SIGINT)
        assert await agent.exits_within(LEAVE_TIME)
        assert await agent.published() is None
        assert asyncio.all_tasks() <= tasks

    await world.call(program)
    assert "WARNING" not in caplog.text


@simulated
async def test_server_that_nobody_can_call_does_not_wait(world):
    async def program(coordinator):
        async with agent_of(coordinator) as holder:
            duplicate = Server(config_of(make_app()), coordinator, GROUP)
            duplicate.finish_conversations(lambda: False, timeout=60)
            refused = Agent(coordinator, duplicate, None)
            assert await refused.exits_within(LEAVE_TIME)
            assert refused.serving.exception()
            assert DRAINING not in await holder.published()
            holder.server.should_exit = True
            await holder.exits_within(2)

    await world.call(program)


@simulated
async def test_request_limit_begins_the_wait_and_the_next_run_is_not_draining(world, caplog):
    async def program(coordinator):
        async with agent_of(coordinator, lambda: False, limit=3, limit_max_requests=1) as agent:
            await agent.http.post("/200/0")
            await asyncio.sleep(2.5)
            assert DRAINING in await agent.published()
        agent.server.should_exit, agent.server.server_state.total_requests = False, 0
        again = Agent(coordinator, agent.server, None)
        await asyncio.sleep(1)
        assert await again.published() == {"skill": "ocr", SEALED_PORT: 80}
        again.serving.cancel()
        await again.exits_within(LEAVE_TIME)

    caplog.set_level("INFO", "uvicorn.error")
    await world.call(program)
    assert caplog.text.count("Maximum request limit") == 1


@simulated
async def test_largest_capabilities_that_are_accepted_leave_room_for_the_port_and_the_drain(world):
    def largest_server(coordinator):
        for size in range(MAX_CAPABILITIES, 0, -1):
            server = Server(config_of(make_app()), coordinator, GROUP, card="x" * size)
            with suppress(LimitExceeded):
                server.finish_conversations(lambda: False, timeout=2)
                return server

    async def program(coordinator):
        agent = Agent(coordinator, largest_server(coordinator), None)
        await asyncio.sleep(1)
        agent.server.should_exit = True
        await asyncio.sleep(1)
        assert len(encode_capabilities(await agent.published())) == MAX_CAPABILITIES
        assert DRAINING in await agent.published()
        await agent.serving

    await world.call(program)


@simulated
async def test_drain_that_cannot_be_announced_is_reported_and_still_waits(world, caplog):
    async def program(coordinator):
        async with agent_of(coordinator, lambda: False, limit=3) as agent:
            agent.server.capabilities["card"] = bytes(MAX_CAPABILITIES)
            agent.server.should_exit = True
            await asyncio.sleep(2.9)
            assert await agent.published()

    await world.call(program)
    assert "cannot announce its stop: capabilities" in caplog.text


@pytest.mark.parametrize(
    ("port", "error"),
    [(object(), InvalidValue), ("x" * MAX_CAPABILITIES, LimitExceeded)],
    ids=["type", "size"],
)
def test_update_with_a_port_that_cannot_be_published_changes_nothing(port, error):
    server = Server(config_of(make_app()), get_coordinator("gossip://", "a"), GROUP, load=1)
    server.finish_conversations(timeout=60)
    with pytest.raises(error):
        server.update(port=port, load=2)
    assert server.capabilities == {"load": 1}


def test_invalid_arguments_are_refused_and_room_is_kept_for_the_capability():
    server = Server(config_of(make_app()), get_coordinator("gossip://", "a"), GROUP)
    with pytest.raises(InvalidValue, match="'is_done' must be a function"):
        server.finish_conversations(True, timeout=60)
    with pytest.raises(InvalidValue, match="'timeout' must be a number of seconds above 0"):
        server.finish_conversations(timeout=0)
    nearly_full = bytes(MAX_CAPABILITIES - len(DRAINING))
    server.update(data=nearly_full)
    with pytest.raises(LimitExceeded):
        server.finish_conversations(timeout=60)
    server.update(data=b"")
    server.finish_conversations(timeout=60)
    with pytest.raises(LimitExceeded):
        server.update(data=nearly_full)
