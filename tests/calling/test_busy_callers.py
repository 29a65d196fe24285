"""A caller's own delay counts against no member and moves no key, but a faulty member is still found."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, nullcontext, suppress
from itertools import cycle
from time import sleep
from types import SimpleNamespace

import anyio
import httpx
import httpx2
import pytest
import trio

from gossipgroups import KeyFile, KeyRing, get_coordinator, owner
from gossipgroups.calling import AsyncGroupTransport, Clients, GroupTransport, Server
from gossipgroups.calling.caller import exchange, lag
from tests.calling.sealed import OLD
from tests.calling.world import GROUP, client_of, config_of, reply, simulated
from tests.support.waiting import LIMIT, wait_until
from tests.tiers import defer

OWNER = owner(["a", "b"], "key")
OTHER = "b" if OWNER == "a" else "a"
NAMED = "too busy to serve the call in time"
KEYED = {"key": lambda request: "key"}
in_both = pytest.mark.parametrize("backend", ["asyncio", "trio"])


def block(seconds):
    """Let time pass within one turn of the loop."""
    trio.lowlevel.current_clock().jump(seconds)


@asynccontextmanager
async def computing(step, work=block):
    """Make each turn of the loop last this long."""

    async def compute():
        while step:
            work(step)
            await anyio.lowlevel.checkpoint()

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(compute)
        yield
        tasks.cancel_scope.cancel()


async def take_turns(count):
    for _ in range(count):
        await anyio.lowlevel.checkpoint()


async def join_both(coordinator):
    for port, name in enumerate("ab", 1):
        await coordinator.join_group(GROUP, {"port": port}, member_id=name, create=True)


def blamed(coordinator):
    """Return the members that are avoided, or have had an outage."""
    calls = coordinator.stats()["calls"][GROUP]
    failing = {name for name, counts in calls["attempts"].items() if counts["outage"] or counts["failed"]}
    return failing | set(calls["avoided"])


class Stepwise(httpx2.AsyncBaseTransport):
    """Needs as many turns as httpx does. The owner never finishes the step `hangs_in`."""

    def __init__(self, hangs_in=None):
        self._hangs_in = hangs_in
        self.attempts = []

    async def handle_async_request(self, request):
        self.attempts.append(request.extensions["member_id"])
        await self._step(request, "connection.connect_tcp.started", "connect", 7, httpx2.ConnectTimeout)
        await self._step(request, "http11.send_request_headers.started", "read", 2, httpx2.ReadTimeout)
        return httpx2.Response(200, text=request.extensions["member_id"])

    async def _step(self, request, event, step, turns, error):
        await request.extensions["trace"](event, {})
        with anyio.move_on_after(request.extensions["timeout"][step]):
            await take_turns(turns)
            if (request.extensions["member_id"], step) == (OWNER, self._hangs_in):
                await anyio.sleep_forever()
            return
        raise error("")


@pytest.mark.long
@in_both
@pytest.mark.parametrize("http", defer([httpx, httpx2], to="extended", keep=[httpx2]))
@simulated
async def test_keys_of_a_busy_caller_reach_their_owners(world, backend, http):
    async def program(coordinator):
        async def call(key):
            reached[key] = (await client.post(f"/?{key}")).text

        reached = {}
        client = client_of(http, coordinator, 60, key=lambda request: request.url.query)
        async with client, computing(0.5), anyio.create_task_group() as tasks:
            for key in "0123":
                tasks.start_soon(call, key)
        assert reached == {key: owner(["a", "b"], key) for key in "0123"}
        assert blamed(coordinator) == set()

    for name in "ab":
        world.serve(name)
    await world.call(program, backend)


@pytest.mark.long
@in_both
@pytest.mark.parametrize("step", [0.02, 0.15, 0.3, 1, 3])
@pytest.mark.parametrize("connect_timeout", defer([0.5, 5, None], to="extended", keep=[0.5]))
@simulated
async def test_no_length_of_turns_moves_a_key(world, backend, step, connect_timeout):
    async def program(coordinator):
        await join_both(coordinator)
        timeout = httpx2.Timeout(60, connect=connect_timeout)
        client = client_of(httpx2, coordinator, timeout, transport=Stepwise(), **KEYED)
        async with client, computing(step):
            assert (await client.post("/")).text == OWNER
        assert blamed(coordinator) == set()

    await world.call(program, backend)


@pytest.mark.long
@in_both
@pytest.mark.parametrize(("step", "seconds"), [(0, 2.01), (0.02, 2.5), (0.1, 8), (0.5, 20), (2, 180)])
@pytest.mark.parametrize("connect_timeout", defer([5, 30], to="extended", keep=[5]))
@simulated
async def test_unreachable_owner_is_replaced_however_busy_the_caller_is(
    world, backend, step, seconds, connect_timeout
):
    async def program(coordinator):
        await join_both(coordinator)
        timeouts = httpx2.Timeout(30, connect=connect_timeout)
        async with client_of(httpx2, coordinator, timeouts, transport=Stepwise("connect"), **KEYED) as client:
            started = anyio.current_time()
            async with computing(step):
                assert (await client.post("/")).text == OTHER
        assert anyio.current_time() - started < seconds
        assert blamed(coordinator) == {OWNER}

    await world.call(program, backend)


@pytest.mark.long
@in_both
@pytest.mark.parametrize(("blocked", "served_by"), [(1.9, OWNER), (20, OWNER), (0.3, OTHER)])
@simulated
async def test_stall_excuses_a_connect_timeout_even_if_that_is_punctual(world, backend, blocked, served_by):
    async def time_out_once(request):
        limits.append(request.extensions["timeout"]["connect"])
        if len(limits) == 1:
            with anyio.move_on_after(limits[0]):
                block(blocked)
                await anyio.sleep_forever()
            raise httpx2.ConnectTimeout("")
        return httpx2.Response(200, text=request.extensions["member_id"])

    async def program(coordinator):
        await join_both(coordinator)
        inner = httpx2.MockTransport(time_out_once)
        async with client_of(httpx2, coordinator, transport=inner, **KEYED) as client:
            assert (await client.post("/")).text == served_by
        assert blamed(coordinator) == {OWNER} - {served_by}

    limits = []
    await world.call(program, backend)
    assert limits[1] <= 8


@simulated
async def test_keyed_request_fails_unsent_if_every_attempt_is_spoilt(world, caplog):
    def stall(request):
        attempts.append(request.extensions["member_id"])
        block(request.extensions["timeout"]["connect"])
        raise httpx2.ConnectTimeout("")

    async def program(coordinator):
        await join_both(coordinator)
        async with client_of(
            httpx2, coordinator, 1, transport=httpx2.MockTransport(stall), **KEYED
        ) as client:
            with pytest.raises(httpx2.ConnectTimeout, match=f"{NAMED}; nothing was sent"):
                await client.post("/")
        assert blamed(coordinator) == set()

    attempts = []
    await world.call(program)
    assert attempts == [OWNER] * 4
    assert "fail on the caller's side" in caplog.text


@pytest.mark.long
@in_both
@pytest.mark.parametrize(("step", "is_blamed"), [(0.5, True), (6, False)])
@simulated
async def test_read_timeout_counts_only_if_the_member_had_its_time(world, backend, step, is_blamed):
    async def program(coordinator):
        await join_both(coordinator)
        timeout = httpx2.Timeout(5, connect=60)
        client = client_of(httpx2, coordinator, timeout, transport=Stepwise("read"), **KEYED)
        async with client, computing(step):
            with pytest.raises(httpx2.ReadTimeout) as raised:
                await client.post("/")
        assert (blamed(coordinator) == {OWNER}) is is_blamed
        assert (NAMED not in str(raised.value)) is is_blamed

    await world.call(program, backend)


@pytest.mark.long
@in_both
@pytest.mark.parametrize(("blocked", "avoided"), [(0, 1), (5, 0)])
@simulated
async def test_cancellation_counts_only_if_the_member_had_its_time(world, backend, blocked, avoided):
    async def hang(name):
        if name == OWNER:
            block(blocked)
            await anyio.sleep_forever()
        return httpx2.Response(200)

    async def program(coordinator):
        await join_both(coordinator)
        inner = httpx2.MockTransport(lambda request: hang(request.extensions["member_id"]))
        async with client_of(httpx2, coordinator, transport=inner, **KEYED) as client:
            with anyio.move_on_after(5):
                await client.post("/")
            assert len(blamed(coordinator)) == avoided
        await anyio.sleep(20)  # until that pause is over
        async with Clients(coordinator, GROUP, lambda host, port: nullcontext(), OSError) as clients:
            with anyio.move_on_after(5):
                await clients.call(lambda member: hang(member.name), key="key")
            assert len(blamed(coordinator)) == avoided
        assert coordinator.stats()["calls"][GROUP]["attempts"][OWNER]["cancelled"] == 2

    await world.call(program, backend)


@pytest.mark.long
@in_both
@simulated
async def test_wait_for_the_callers_own_pool_counts_against_nobody(world, backend):
    async def program(coordinator):
        inner = httpx2.AsyncHTTPTransport(limits=httpx2.Limits(max_connections=1))
        async with (
            client_of(httpx2, coordinator, transport=inner, to=lambda request: request.url.query) as client,
            client.stream("GET", "/stream/9?a"),
        ):
            with anyio.move_on_after(1):
                await client.get("/?b")
            assert blamed(coordinator) == set()

    world.serve("a")
    world.serve("b")
    await world.call(program, backend)


@pytest.mark.long
@in_both
@pytest.mark.parametrize("method", ["GET", "POST"])
@simulated
async def test_idle_connection_that_closes_before_a_late_caller_uses_it_moves_no_key(world, backend, method):
    async def stall_once(event, info):
        if event.endswith("send_request_headers.started") and not stalls:
            stalls.append(event)
            block(80)  # the server closes it after 75 s
            await anyio.sleep(0.01)

    async def program(coordinator):
        async with client_of(httpx2, coordinator, **KEYED) as client:
            await client.get("/")
            request = client.request(method, "/", extensions={"trace": stall_once})
            if method == "GET":
                assert (await request).text == OWNER
            else:
                with pytest.raises(httpx2.TransportError, match=f"{NAMED}; the request may have taken"):
                    await request
        assert blamed(coordinator) == set()

    stalls = []
    for name in "ab":
        world.serve(name)
    await world.call(program, backend)


@pytest.mark.long
@in_both
@pytest.mark.parametrize("error", [None, httpx2.ReadTimeout(""), httpx2.PoolTimeout("")])
@simulated
async def test_clients_repeat_a_call_at_its_owner_after_their_own_delay(world, backend, error):
    async def request(member):
        called.append(member.name)
        if len(called) == 1:
            block(0 if isinstance(error, httpx2.PoolTimeout) else 6)
            if error is not None:
                raise error
            await anyio.sleep_forever()

    async def program(coordinator):
        await join_both(coordinator)
        errors = httpx2.TransportError
        async with Clients(coordinator, GROUP, lambda host, port: nullcontext(), errors, 5) as clients:
            await clients.call(request, key="key", attempts=2)
            assert blamed(coordinator) == set()

    called = []
    await world.call(program, backend)
    assert called == [OWNER, OWNER]


@pytest.mark.long
@in_both
@pytest.mark.parametrize("step", [0.5, 2])
@pytest.mark.parametrize("served_by", [OWNER, OTHER])
@simulated
async def test_busy_clients_give_up_only_on_a_connection_that_hangs(world, backend, step, served_by):
    @asynccontextmanager
    async def connect(host, port):
        await take_turns(11)
        if "ab"[port - 1] == OWNER and served_by == OTHER:
            await anyio.sleep_forever()
        yield

    async def name_of(member):
        return member.name

    async def program(coordinator):
        await join_both(coordinator)
        async with computing(step), Clients(coordinator, GROUP, connect, OSError, 200) as clients:
            assert await clients.call(name_of, key="key") == served_by

    await world.call(program, backend)


@pytest.mark.parametrize(("lateness", "is_excused"), [(0.2, True), (0.005, False)])
def test_handshake_that_times_out_while_a_thread_waits_for_the_gil_is_repeated(
    lateness, is_excused, monkeypatch
):
    def shake_hands(request):
        step = {"timeout": request.extensions["timeout"]["connect"]}
        request.extensions["trace"]("connection.start_tls.started", step)
        if clock.now == 0:
            clock.now += step["timeout"]  # the timeout itself is punctual
            request.extensions["trace"]("connection.start_tls.failed", {})
            raise httpx2.ConnectTimeout("")
        return httpx2.Response(200, text=request.extensions["member_id"])

    def sleep_and_wait_for_gil(seconds):
        clock.now += seconds + lateness

    clock = SimpleNamespace(now=0.0, monotonic=lambda: clock.now, sleep=sleep_and_wait_for_gil)
    monkeypatch.setattr(lag, "time", clock)
    monkeypatch.setattr(exchange, "time", clock)
    with get_coordinator("gossip:///calls?bind=127.0.0.1:0", "client", seeds=()) as coordinator:
        for port, name in enumerate("ab", 1):
            coordinator.join_group(GROUP, {"port": port}, member_id=name, create=True).get()
        transport = GroupTransport(coordinator, GROUP, transport=httpx2.MockTransport(shake_hands), **KEYED)
        with httpx2.Client(transport=transport) as client:
            if is_excused:
                assert client.post(f"http://{GROUP}/").text == OWNER
            else:
                with pytest.raises(httpx2.ConnectTimeout, match=f"member {OWNER!r}"):
                    client.post(f"http://{GROUP}/")


@pytest.mark.long
@pytest.mark.parametrize("is_sealed", [False, True])
def test_one_transport_keeps_its_keys_in_each_real_event_loop_in_turn(is_sealed, tmp_path):
    async def call():
        timeout = httpx2.Timeout(LIMIT, connect=0.25)
        async with httpx2.AsyncClient(transport=transport, timeout=timeout) as client, computing(0.07, sleep):
            return (await client.post(f"http://{GROUP}/")).extensions["member_id"]

    pytest.importorskip("uvloop")
    keys = KeyFile(tmp_path / "cluster.keys")
    keys.write(KeyRing([OLD]))
    with (
        get_coordinator(f"gossip:///calls?bind=127.0.0.1:0&keys={keys.path}", OWNER, seeds=()) as coordinator,
        ThreadPoolExecutor() as threads,
    ):
        config = config_of(lambda scope, receive, send: reply(send, ""), host="127.0.0.1")
        server = Server(config, coordinator, GROUP)
        if not is_sealed:
            server.admit_anyone()
        transport = AsyncGroupTransport(coordinator, GROUP, **KEYED)
        serving = threads.submit(asyncio.run, server.serve())
        try:
            wait_until(
                lambda: GROUP in coordinator.get_groups().get() and coordinator.get_members(GROUP).get()
            )
            coordinator.join_group(
                GROUP, coordinator.get_member_capabilities(GROUP, OWNER).get(), member_id=OTHER
            ).get()
            for backend, options in ("asyncio", {}), ("asyncio", {"use_uvloop": True}), ("trio", {}):
                assert anyio.run(call, backend=backend, backend_options=options) == OWNER
        finally:
            server.should_exit = True
        serving.result()
        assert blamed(coordinator) == set()


@in_both
@simulated
async def test_pause_of_a_simulated_caller_is_its_own_delay(world, backend):
    async def program(coordinator):
        await join_both(coordinator)
        async with client_of(httpx2, coordinator, 3, transport=Stepwise("read"), **KEYED) as client:
            with pytest.raises(httpx2.ReadTimeout, match=NAMED):
                await client.post("/")

    world.later(1, world.network.pause, "client", busy=True)
    world.later(6, world.network.resume, "client")
    await world.call(program, backend)


class Pooled(Stepwise):
    """Keeps a connection after each reply. All members but the owner begin with one."""

    def __init__(self, hangs_in=None):
        super().__init__(hangs_in)
        self._idle = {OTHER}

    async def handle_async_request(self, request):
        name = request.extensions["member_id"]
        if name in self._idle:
            self._idle.remove(name)
        else:
            await self._step(request, "connection.connect_tcp.started", "connect", 7, httpx2.ConnectTimeout)
        await self._step(request, "http11.send_request_headers.started", "read", 2, httpx2.ReadTimeout)
        self._idle.add(name)
        return httpx2.Response(200, text=name)


async def call_in_turn(call, count, limit=None):
    """Return the result of each `call(number)`, or `None` for one that has timed out."""
    results = [None] * count
    for number in range(count):
        with anyio.move_on_after(limit), suppress(TimeoutError):
            results[number] = await call(number)
    return results


@pytest.mark.long
@in_both
@pytest.mark.parametrize("hangs_in", ["connect", "read"])
@pytest.mark.parametrize(("step", "limit"), [(0.02, 0.3), (0.05, 1), (0.1, 1)])
@simulated
async def test_busy_caller_avoids_a_silent_member_while_another_answers(
    world, backend, hangs_in, step, limit
):
    async def program(coordinator):
        await join_both(coordinator)
        async with client_of(httpx2, coordinator, transport=Pooled(hangs_in)) as client, computing(step):
            replies = await call_in_turn(lambda number: client.post("/"), 20, limit)
            assert replies.count(None) <= 4
            assert blamed(coordinator) == {OWNER}

    await world.call(program, backend)


@pytest.mark.long
@in_both
@pytest.mark.parametrize(("seconds", "limit"), [(1, None), (60, 1)])
@simulated
async def test_busy_clients_avoid_a_hung_member_while_another_answers(world, backend, seconds, limit):
    async def request(member):
        await take_turns(3)
        if member.name == OWNER:
            await anyio.sleep_forever()
        return member.name

    async def program(coordinator):
        await join_both(coordinator)
        clients = Clients(coordinator, GROUP, lambda host, port: nullcontext(), OSError, seconds)
        async with clients, computing(0.1):
            replies = await call_in_turn(lambda number: clients.call(request), 20, limit)
            assert replies.count(None) <= 4
            assert blamed(coordinator) == {OWNER}

    await world.call(program, backend)


@pytest.mark.long
@in_both
@pytest.mark.parametrize(("hangs_in", "limit", "last"), [(None, 0.325, None), ("read", 1, OTHER)])
@simulated
async def test_cancellations_move_keys_only_if_a_sound_owner_would_have_had_time(
    world, backend, hangs_in, limit, last
):
    async def program(coordinator):
        async def call_owner(number):
            return (await client.post(f"/?{keys[number]}")).text

        async def call_other():
            while True:
                await client.post("/")

        await join_both(coordinator)
        client = client_of(
            httpx2,
            coordinator,
            transport=Pooled(hangs_in),
            key=lambda request: request.url.query or None,
            to=lambda request: None if request.url.query else OTHER,
        )
        async with client, computing(0.05), anyio.create_task_group() as tasks:
            tasks.start_soon(call_other)
            assert (await call_in_turn(call_owner, 9, limit))[-1] == last
            tasks.cancel_scope.cancel()

    keys = [key for key in map(str, range(50)) if owner(["a", "b"], key) == OWNER]
    await world.call(program, backend)


@pytest.mark.long
@in_both
@simulated
async def test_delay_that_spoils_calls_to_every_member_counts_against_none(world, backend):
    async def request(member):
        if member.name == OWNER or next(is_spoilt):
            block(2)
            await anyio.sleep_forever()
        await anyio.sleep(0.01)

    async def program(coordinator):
        await join_both(coordinator)
        async with Clients(coordinator, GROUP, lambda host, port: nullcontext(), OSError, 1) as clients:
            await call_in_turn(lambda number: clients.call(request), 20)
            assert blamed(coordinator) == set()

    is_spoilt = cycle([True, False, False])
    await world.call(program, backend)


@pytest.mark.long
@in_both
@simulated
async def test_every_slow_turn_is_measured(world, backend):
    async def program(coordinator):
        loop_lag = lag.LoopLag()
        loop_lag.begin_wait(program)
        async with computing(0.05):
            await take_turns(5)
            for _ in range(20):
                started = loop_lag.clock()
                await take_turns(6)
                assert loop_lag.delay_since(started) == pytest.approx(loop_lag.clock() - started)
        loop_lag.end_wait(program)

    await world.call(program, backend)
