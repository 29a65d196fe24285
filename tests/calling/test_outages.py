"""Open calls survive an outage that TCP survives, and still end soon if their member is really gone."""

import asyncio
from contextlib import nullcontext

import anyio
import httpx
import httpx2
import pytest
from httpx2.websockets import WebSocketNetworkError

from gossipgroups.calling import Clients
from gossipgroups.calling.caller.router import Router
from gossipgroups.calling.rules.choice import Need
from gossipgroups.errors import first_exception
from tests.calling import world as world_module
from tests.calling.world import GROUP, client_of, reply, simulated

pytestmark = pytest.mark.long

FAULT_AT = 2
OUTAGE = 5
LOSS_LIMIT = 10
"""Seconds from the loss of a machine in which its calls end."""
LOSS_ERRORS = (httpx.ReadError, httpx2.ReadError, WebSocketNetworkError, TimeoutError)


def interrupt(world, kind, host):
    network = world.network
    if kind == "cut":
        world.later(FAULT_AT, network.partition, {host})
        world.later(FAULT_AT + OUTAGE, network.heal)
    else:
        world.later(FAULT_AT, network.pause, host)
        world.later(FAULT_AT + OUTAGE, network.resume, host)


async def echo_later(scope, receive, send):
    await receive()
    await send({"type": "websocket.accept"})
    text = (await receive())["text"]
    await asyncio.sleep(12)
    await send({"type": "websocket.send", "text": text})


async def post(coordinator):
    async with client_of(httpx2, coordinator) as client:
        await client.post("/reply/12")


async def stream(coordinator):
    async with client_of(httpx, coordinator) as client:
        assert (await client.get("/stream/12")).text == "x\n" * 12


async def websocket(coordinator):
    async with client_of(httpx2, coordinator) as client, client.websocket(f"ws://{GROUP}/") as socket:
        await socket.send_text("hello")
        assert await socket.receive_text() == "hello"


async def clients_call(coordinator):
    async with Clients(coordinator, GROUP, lambda host, port: nullcontext(), ()) as clients:
        await clients.call(lambda member: anyio.sleep(12))


async def clients_use(coordinator):
    async with Clients(coordinator, GROUP, lambda host, port: nullcontext(), ()) as clients, clients.use():
        await anyio.sleep(12)


every_call = pytest.mark.parametrize("call", [post, stream, websocket, clients_call, clients_use])


def serve_for(world, call):
    world.serve("a", echo_later if call is websocket else None)


async def seconds_to_failure(world, call):
    """Return the time from the fault until the call fails."""

    async def program(coordinator):
        started = anyio.current_time()
        with pytest.raises((*LOSS_ERRORS, ExceptionGroup)) as raised:  # a WebSocket runs in a task group
            await call(coordinator)
        assert isinstance(first_exception(raised.value), LOSS_ERRORS)
        return anyio.current_time() - started - FAULT_AT

    return await world.call(program)


@every_call
@pytest.mark.parametrize(("kind", "host"), [("cut", "a"), ("cut", "client"), ("pause", "a")])
@simulated
async def test_open_call_survives_an_outage(world, call, kind, host):
    async def program(coordinator):
        await call(coordinator)
        return coordinator.stats()["calls"][GROUP]["attempts"]["a"]

    serve_for(world, call)
    interrupt(world, kind, host)
    assert await world.call(program) == {
        "succeeded": 1,
        "rejected": 0,
        "failed": 0,
        "outage": 0,
        "cancelled": 0,
    }


@simulated
async def test_idle_call_survives_outages_that_recur_every_ten_seconds(world):
    """TCP keepalive must not send all its probes into them."""

    async def program(coordinator):
        async with client_of(httpx2, coordinator) as client:
            return (await client.post("/reply/70")).text

    world.serve("a")
    for begin in range(28, 60, 10):
        world.later(begin, world.network.partition, {"a"})
        world.later(begin + 4, world.network.heal)
    assert await world.call(program) == "a"


@every_call
@simulated
async def test_call_to_a_lost_machine_ends_after_the_wait(world, call):
    serve_for(world, call)
    world.later(FAULT_AT, world.lose, "a")
    assert 6 < await seconds_to_failure(world, call) < LOSS_LIMIT


@pytest.fixture
def wan(monkeypatch):
    """Applies before the seed starts, so that all nodes share the preset."""
    monkeypatch.setattr(world_module, "URL", f"{world_module.URL}&preset=wan")


@pytest.mark.usefixtures("wan")
@simulated
async def test_call_to_a_lost_machine_ends_later_with_the_wan_preset(world):
    async def long_post(coordinator):
        async with client_of(httpx2, coordinator, timeout=60) as client:
            await client.post("/reply/40")

    world.serve("a")
    world.later(FAULT_AT, world.lose, "a")
    assert LOSS_LIMIT < await seconds_to_failure(world, long_post) < 2 * LOSS_LIMIT


@pytest.mark.parametrize("path", ["/reply/12", "/stream/12"])
@pytest.mark.parametrize("seconds", [6, 20])
@simulated
async def test_error_of_a_loss_does_not_depend_on_the_read_timeout(world, path, seconds):
    async def program(coordinator):
        async with client_of(httpx2, coordinator, timeout=seconds) as client:
            with pytest.raises(httpx2.ReadError, match="declared dead"):
                await client.post(path)

    world.serve("a")
    world.later(FAULT_AT, world.lose, "a")
    await world.call(program)


@simulated
async def test_long_suspicion_among_two_nodes_is_part_of_the_wait(world):
    world.serve("a")
    world.later(0.2, world.terminate, "seed")
    world.later(FAULT_AT, world.lose, "a")
    assert 6 < await seconds_to_failure(world, post) < LOSS_LIMIT


@pytest.mark.parametrize("call", [post, clients_use])
@simulated
async def test_timeout_of_zero_ends_calls_with_the_death(world, call, monkeypatch):
    monkeypatch.setattr(world_module, "URL", f"{world_module.URL}&return_timeout=0")
    world.serve("a")
    world.later(FAULT_AT, world.lose, "a")
    assert await seconds_to_failure(world, call) < 3


@simulated
async def test_killed_process_is_not_awaited(world):
    world.serve("a")
    world.later(FAULT_AT, world.network.crash, "a")
    assert await seconds_to_failure(world, clients_use) < 1


@simulated
async def test_restart_ends_the_wait(world):
    world.serve("a")
    world.later(FAULT_AT, world.lose, "a")
    world.later(FAULT_AT + 3.5, world.serve, "a")
    assert await seconds_to_failure(world, clients_use) < 4.5


@simulated
async def test_closed_port_ends_the_wait(world, monkeypatch):
    # Each interval has only an even chance of a ping to the dead node.
    monkeypatch.setattr(world_module, "URL", f"{world_module.URL}&reach_interval=0.2")
    world.serve("a")
    world.later(FAULT_AT, world.network.partition, {"a"})
    world.later(FAULT_AT + 1, world.network.crash, "a")
    world.later(FAULT_AT + 3, world.network.heal)
    assert await seconds_to_failure(world, clients_use) < 6


@simulated
async def test_get_is_repeated_and_new_calls_go_elsewhere_without_waiting(world):
    async def program(coordinator):
        async with client_of(httpx2, coordinator) as client:
            with anyio.fail_after(FAULT_AT + 3 + 5):
                assert (await client.get("/reply/5")).text == "b"
            with anyio.fail_after(0.5):
                assert {(await client.post("/")).text for _ in range(4)} == {"b"}

    world.serve("a")
    world.later(0.5, world.serve, "b")
    world.later(FAULT_AT, world.lose, "a")
    await world.call(program)


@simulated
async def test_get_without_another_member_is_repeated_after_the_outage(world):
    async def program(coordinator):
        async with client_of(httpx2, coordinator, timeout=httpx2.Timeout(30, connect=5)) as client:
            return (await client.get("/reply/12")).text

    world.serve("a")
    interrupt(world, "cut", "a")
    assert await world.call(program) == "a"


@pytest.mark.parametrize("header", ["mcp-session-id", "x-member"])
@simulated
async def test_conversation_waits_for_its_member_during_an_outage(world, header):
    def app_of(name):
        return lambda scope, receive, send: reply(send, name, headers=[(b"mcp-session-id", b"1")])

    async def program(coordinator):
        async with client_of(httpx2, coordinator, to=lambda request: request.headers.get("x-member")) as http:
            value = (await http.post("/")).headers.get(header, "a")
            await anyio.sleep(FAULT_AT + 3.5)
            assert "a" not in await coordinator.get_members(GROUP)
            return (await http.post("/", headers={header: value})).text

    world.serve("a", app_of("a"))
    world.later(0.5, world.serve, "b", app_of("b"))
    interrupt(world, "cut", "a")
    assert await world.call(program) == "a"


@pytest.mark.parametrize("seconds", [1, 5, 20])
@simulated
async def test_session_of_a_lost_machine_goes_to_a_member_that_can_restart_it(world, seconds):
    def app_of(name):
        return lambda scope, receive, send: reply(send, name, headers=[(b"mcp-session-id", b"1")])

    async def program(coordinator):
        async with client_of(httpx2, coordinator, timeout=seconds) as client:
            session = (await client.post("/")).headers["mcp-session-id"]
            await anyio.sleep(FAULT_AT + 3.5)
            assert "a" not in await coordinator.get_members(GROUP)
            return (await client.post("/", headers={"mcp-session-id": session})).text

    world.serve("a", app_of("a"))
    world.later(0.5, world.serve, "b", app_of("b"))
    world.later(FAULT_AT, world.lose, "a")
    assert await world.call(program) == "b"


@pytest.mark.parametrize("has_patient_call", [False, True])
@simulated
async def test_get_in_a_thread_waits_if_its_end_would_cut_off_a_patient_call(world, has_patient_call):
    """Threads are woken by shutting down every socket to the address."""

    async def program(coordinator):
        router = Router(coordinator, GROUP, ends_calls_together=True)
        (member,) = router.roster.members()
        get = router.begin(member, Need(), 0.0, is_patient=False)
        router.begin(member, Need(), 0.0, is_patient=has_patient_call)
        await anyio.sleep(FAULT_AT + OUTAGE + 3)
        return get.lost.done()

    world.serve("a")
    interrupt(world, "cut", "a")
    assert await world.call(program) is not has_patient_call
