"""A request is sent again only on evidence, and what the caller itself does counts against no member."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import suppress
from errno import ECONNREFUSED, ECONNRESET

import httpcore2
import httpx2
import pytest

from gossipgroups import get_coordinator, owner
from gossipgroups.calling import AsyncGroupTransport, GroupTransport
from gossipgroups.calling.caller.causes import shows_failed_connect
from tests.calling.world import GROUP, client_of, simulated


def outages_of(coordinator):
    attempts = coordinator.stats()["calls"][GROUP]["attempts"]
    return sum(outcomes["outage"] for outcomes in attempts.values())


@pytest.mark.parametrize(
    ("cause", "is_unsent"),
    [
        (None, True),
        (httpcore2.ConnectTimeout(), True),
        (OSError(ECONNREFUSED, "refused"), True),
        (OSError(ECONNRESET, "reset"), False),
        (httpcore2.ReadError(), False),
        (TimeoutError(), False),
    ],
)
@pytest.mark.parametrize("link", ["__cause__", "__context__"])
def test_connect_error_is_judged_by_its_cause(cause, is_unsent, link):
    error = httpx2.ConnectError("")
    setattr(error, link, cause)
    assert shows_failed_connect(error, "POST") is is_unsent


@pytest.mark.long
@pytest.mark.parametrize("error_class", [httpx2.ConnectError, httpx2.ConnectTimeout])
@pytest.mark.parametrize(("method", "deliveries"), [("POST", 1), ("GET", 3)])
@simulated
async def test_disconnect_that_looks_like_a_failed_connect_repeats_only_a_get(
    world, error_class, method, deliveries
):
    received = []

    def disconnect(request):
        received.append(request.extensions["member_id"])
        raise error_class("Server disconnected") from ConnectionResetError()

    async def program(coordinator):
        async with client_of(httpx2, coordinator, transport=httpx2.MockTransport(disconnect)) as client:
            with pytest.raises(error_class, match="may have taken effect"):
                await client.request(method, "/")

    for name in "abc":
        world.serve(name)
    await world.call(program)
    assert len(set(received)) == len(received) == deliveries


@simulated
async def test_slow_handshakes_of_other_requests_move_no_key(world):
    async def shake_hands(request):
        name, step = request.extensions["member_id"], {"timeout": request.extensions["timeout"]["connect"]}
        await request.extensions["trace"]("connection.start_tls.started", step)
        if name == "a" and step["timeout"] < 20:
            timeouts.append(step["timeout"])
            await asyncio.sleep(step["timeout"])
            raise httpx2.ConnectTimeout("")
        return httpx2.Response(200, text=name)

    async def program(coordinator):
        options = {"transport": httpx2.MockTransport(shake_hands), "key": lambda sent: sent.url.query or None}
        async with client_of(httpx2, coordinator, timeout=30, **options) as client:
            while len(timeouts) < 4:
                assert (await client.post("/")).text == "b"
                await asyncio.sleep(0.5)
            return (await client.post(f"/?{key}")).text

    timeouts = []
    key = next(key for key in "klmnopqrst" if owner(["a", "b"], key) == "a")
    world.serve("a")
    world.serve("b")
    assert await world.call(program) == "a"


@simulated
async def test_close_of_one_client_spares_the_requests_of_others(world):
    async def program(coordinator):
        shared = AsyncGroupTransport(coordinator, GROUP, to=lambda request: request.url.query)
        client = httpx2.AsyncClient(transport=shared, base_url=f"http://{GROUP}")
        calls = asyncio.gather(client.post("/reply/2?a"), client.get("/stream/3?a"), client.post("/?b"))
        await asyncio.sleep(0.5)
        await httpx2.AsyncClient(transport=shared).aclose()
        async with httpx2.AsyncClient(transport=shared):
            pass
        replies = await calls
        await asyncio.sleep(1)
        assert not any(server.server_state.connections for server in world.servers.values())
        return [reply.text for reply in replies]

    world.serve("a")
    world.later(1, world.serve, "b")
    assert await world.call(program) == ["a", "x\n" * 3, "b"]


@pytest.mark.parametrize("fails", [False, True])
def test_close_in_a_thread_takes_effect_when_the_last_call_ends(fails):
    class Inner(CountedCloses):
        def handle_request(self, request):
            shared.close()
            assert self.count == 0
            if fails:
                raise httpx2.ReadError("reset")
            return httpx2.Response(200, content=iter([b"streamed"]))

    with get_coordinator("gossip:///calls?bind=127.0.0.1:0", "a", seeds=()) as coordinator:
        coordinator.join_group(GROUP, {"port": 1}, create=True).get()
        shared = GroupTransport(coordinator, GROUP, transport=(inner := Inner()))
        with suppress(httpx2.ReadError), httpx2.Client(transport=shared).stream("POST", f"http://{GROUP}/"):
            assert inner.count == 0
        assert inner.count == 1


@pytest.mark.parametrize("method", ["GET", "POST"])
@simulated
async def test_shared_transport_closes_with_the_last_block_of_its_clients(world, method):
    closes = []

    class Inner(httpx2.AsyncHTTPTransport):
        async def aclose(self):
            closes.append(self)
            await super().aclose()

    async def call(shared, seconds):
        async with httpx2.AsyncClient(transport=shared) as client:
            return (await client.request(method, f"http://{GROUP}/reply/{seconds}")).text

    async def program(coordinator):
        shared = AsyncGroupTransport(coordinator, GROUP, transport=Inner())
        return await asyncio.gather(call(shared, 1), call(shared, 2))

    world.serve("a")
    assert await world.call(program) == ["a", "a"]
    assert (len(world.received), len(closes)) == (2, 1)


def test_shared_sync_transport_closes_whenever_its_last_block_ends():
    closes = []

    class Inner(httpx2.HTTPTransport):
        def close(self):
            closes.append(self)

    shared = GroupTransport(get_coordinator("gossip:///shop", "client"), GROUP, transport=Inner())
    for earlier_closes in range(2):
        with httpx2.Client(transport=shared):
            with httpx2.Client(transport=shared):
                pass
            assert len(closes) == earlier_closes
        assert len(closes) == earlier_closes + 1


class CountedCloses(httpx2.BaseTransport):
    count = 0

    def close(self):
        self.count += 1


@pytest.mark.parametrize("ends_its_block", [False, True])
def test_last_block_closes_the_transport_after_a_client_was_closed_by_hand(ends_its_block):
    closes = CountedCloses()
    shared = GroupTransport(get_coordinator("gossip://", "a"), GROUP, transport=closes)
    first = httpx2.Client(transport=shared).__enter__()
    first.close()
    if ends_its_block:
        first.__exit__()
    for _ in range(2):
        closes.count = 0
        with httpx2.Client(transport=shared):
            with httpx2.Client(transport=shared):
                pass
            assert closes.count == 0
        assert closes.count == 1


@simulated
async def test_close_by_hand_does_not_let_later_blocks_cut_off_a_block_that_is_still_open(world):
    async def program(coordinator):
        shared = AsyncGroupTransport(coordinator, GROUP)
        async with httpx2.AsyncClient(transport=shared) as lasting:
            await httpx2.AsyncClient(transport=shared).aclose()
            call = asyncio.create_task(lasting.post(f"http://{GROUP}/reply/2"))
            async with httpx2.AsyncClient(transport=shared):
                await asyncio.sleep(1)
            return (await call).text

    world.serve("a")
    assert await world.call(program) == "a"


@simulated
async def test_call_that_begins_while_a_later_block_closes_the_transport_is_not_cut_off(world):
    class SlowToClose(httpx2.AsyncHTTPTransport):
        async def aclose(self):
            await asyncio.sleep(1)  # the default pools also close one after another
            await super().aclose()

    async def program(coordinator):
        shared = AsyncGroupTransport(coordinator, GROUP, transport=SlowToClose())
        async with httpx2.AsyncClient(transport=shared) as lasting:
            await httpx2.AsyncClient(transport=shared).aclose()
            async with httpx2.AsyncClient(transport=shared):
                call = asyncio.create_task(lasting.post(f"http://{GROUP}/reply/2"))
            return (await call).text

    world.serve("a")
    assert await world.call(program) == "a"


@pytest.mark.long
def test_thread_sends_nothing_while_a_later_block_closes_the_transport():
    calls, is_closing = [], threading.Event()

    class Inner(httpx2.BaseTransport):
        on_close = None

        def handle_request(self, request):
            return httpx2.Response(200, json={"was_closing": is_closing.is_set()})

        def close(self):
            if self.on_close is not None:
                self.on_close()

    def call_during_close():
        is_closing.set()
        calls.append(threads.submit(lasting.post, f"http://{GROUP}/"))
        wait(calls, timeout=0.3)
        is_closing.clear()

    inner = Inner()
    with get_coordinator("gossip:///calls?bind=127.0.0.1:0", "a", seeds=()) as coordinator:
        coordinator.join_group(GROUP, {"port": 1}, create=True).get()
        shared = GroupTransport(coordinator, GROUP, transport=inner)
        with ThreadPoolExecutor() as threads, httpx2.Client(transport=shared) as lasting:
            httpx2.Client(transport=shared).close()
            with httpx2.Client(transport=shared):
                inner.on_close = call_during_close
            inner.on_close = None
            assert calls[0].result().json() == {"was_closing": False}


@simulated
async def test_unsent_request_goes_elsewhere_while_its_caller_handles_another_exception(world):
    def refuse_a(request):
        if request.extensions["member_id"] == "a":
            raise httpx2.ConnectError("refused")
        return httpx2.Response(200)

    async def program(coordinator):
        async with client_of(httpx2, coordinator, transport=httpx2.MockTransport(refuse_a)) as client:
            try:
                raise KeyError
            except KeyError:
                return [(await client.post("/")).extensions["member_id"] for _ in range(2)]

    world.serve("a")
    world.serve("b")
    assert await world.call(program) == ["b", "b"]


@simulated
async def test_error_of_an_uploads_source_passes_unchanged_and_blames_no_member(world):
    async def download():
        yield b"first part"
        raise httpx2.ReadError("the origin is gone")

    async def program(coordinator):
        async with client_of(httpx2, coordinator) as client:
            with pytest.raises(httpx2.ReadError, match=r"^the origin is gone$"):
                await client.post("/", content=download())
            await client.post("/", files={"report": b"a multipart body"})
        return outages_of(coordinator)

    world.serve("a")
    assert await world.call(program) == 0
    assert b"a multipart body" in world.received[-1][2]


@simulated
async def test_advised_mount_is_not_bypassed_by_no_proxy(world, monkeypatch):
    async def program(coordinator):
        mounts = {f"all://*{GROUP}": AsyncGroupTransport(coordinator, GROUP)}
        async with httpx2.AsyncClient(mounts=mounts, verify=False) as client:
            assert (await client.get(f"http://{GROUP}/")).text == "a"
        with pytest.raises(httpx2.UnsupportedProtocol, match=rf"'all://\*{GROUP}'"):
            await client_of(httpx2, coordinator).get("http://other.invalid/")

    monkeypatch.setenv("NO_PROXY", GROUP)
    monkeypatch.setenv("no_proxy", GROUP)
    world.serve("a")
    await world.call(program)
