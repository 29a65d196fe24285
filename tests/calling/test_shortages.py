"""A shortage on the caller's side counts against no member, moves no key, and is named."""

import os
import resource
import socket
from contextlib import asynccontextmanager, nullcontext
from errno import EADDRINUSE, EADDRNOTAVAIL, ECONNREFUSED, EMFILE, ENFILE, ENOBUFS, ENOMEM

import anyio
import httpcore2
import httpx
import httpx2
import pytest

from gossipgroups import owner
from gossipgroups.calling import Clients, GroupTransport
from gossipgroups.calling.caller import shortages
from gossipgroups.calling.caller.shortages import WARNING_INTERVAL, find_shortage
from gossipgroups.calling.rules.sessions import SESSION_HEADER, prefix_of
from gossipgroups.testing.streams.tcp_socket import Socket
from tests.calling.world import GROUP, client_of, simulated

NAMED = r"this process has run out of file descriptors \(Too many open files\).*ulimit -n"
OWNER = owner(["a", "b"], "key")
OTHER = "b" if OWNER == "a" else "a"
in_both = pytest.mark.parametrize("backend", ["asyncio", "trio"])


class Unavailable(Exception):
    """An outage as gRPC reports it, with a text and no cause."""

    def __init__(self, text, status=None):
        super().__init__(text)
        self.response = None if status is None else httpx2.Response(status)


def os_error(code=EMFILE):
    return OSError(code, os.strerror(code))


def chained(error, cause=None, context=None):
    error.__cause__, error.__context__ = cause, context
    return error


def fail(*arguments, **options):
    raise os_error()


@pytest.fixture
def exhausted(monkeypatch):
    """Let the process's check of its own descriptors confirm an injected error."""
    monkeypatch.setattr(shortages, "_has_spare_descriptors", lambda: False)


def warnings_in(caplog):
    return [record.getMessage() for record in caplog.records if record.name == "gossipgroups.calling"]


def assert_only_the_shortage_is_reported(coordinator, caplog):
    calls = coordinator.stats()["calls"][GROUP]
    assert calls["avoided"] == {}
    assert not any(counts["outage"] or counts["failed"] for counts in calls["attempts"].values())
    (warning,) = warnings_in(caplog)
    assert "on the caller's side: this process has run out of file descriptors" in warning


async def join_both(coordinator):
    for port, name in enumerate("ab", 1):
        await coordinator.join_group(GROUP, {"port": port}, member_id=name, create=True)


def short_of(members):
    """Return an inner transport that cannot connect to these members."""

    def answer(request):
        if request.extensions["member_id"] in members:
            raise httpx2.ConnectError("") from chained(httpcore2.ConnectError(), context=os_error())
        return httpx2.Response(200)

    return httpx2.MockTransport(answer)


@pytest.mark.parametrize("code", [EMFILE, ENFILE, ENOBUFS, ENOMEM, EADDRNOTAVAIL, EADDRINUSE])
def test_shortage_is_found_behind_causes_contexts_and_groups(code):
    attempts = chained(OSError("all attempts failed"), cause=ExceptionGroup("", [os_error(code)]))
    error = chained(RuntimeError(), cause=chained(ConnectionError(), context=attempts))
    assert os.strerror(code) in find_shortage(error, None).reason


@pytest.mark.parametrize(
    "error",
    [
        chained(os_error(ECONNREFUSED), context=os_error()),
        chained(TimeoutError(), context=os_error()),
        chained(RuntimeError(), cause=KeyError(), context=os_error()),
        chained(RuntimeError(), cause=OSError(["not", "a number"], "text")),
        chained(OSError(), cause=ExceptionGroup("", [os_error(EADDRNOTAVAIL), os_error(ECONNREFUSED)])),
    ],
)
def test_error_with_a_cause_of_its_own_is_no_shortage(error, exhausted):
    assert find_shortage(error, None) is None


@pytest.mark.parametrize("error", [os_error(), ExceptionGroup("", [os_error()])])
def test_untranslated_error_is_a_shortage_only_while_the_process_lacks_descriptors(error):
    assert find_shortage(error, None) is None
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    with socket.socket() as lowest_free:
        resource.setrlimit(resource.RLIMIT_NOFILE, (lowest_free.fileno() + 2, limits[1]))
    try:
        shortage = find_shortage(error, None)
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)
    assert "file descriptors" in shortage.reason


@pytest.mark.parametrize(("code", "subject"), [(EMFILE, "this process"), (ENFILE, "this host")])
def test_quoted_error_is_a_shortage_only_while_the_process_lacks_descriptors(code, subject, request):
    error = chained(RuntimeError(), cause=Unavailable(f"socket: {os.strerror(code)}"))
    assert find_shortage(error, None) is None
    request.getfixturevalue("exhausted")
    assert find_shortage(error, None).reason.startswith(subject)


@pytest.mark.parametrize(
    "error",
    [os_error(EADDRNOTAVAIL), os_error(EADDRINUSE), Unavailable(f"connect: {os.strerror(EADDRNOTAVAIL)}")],
)
@pytest.mark.parametrize(("bind_error", "is_shortage"), [(EADDRINUSE, True), (EADDRNOTAVAIL, False)])
def test_untranslated_error_is_a_shortage_only_while_the_host_lacks_ports(
    error, bind_error, is_shortage, monkeypatch
):
    def refuse(sock, address):
        raise os_error(bind_error)

    assert find_shortage(error, None) is None
    monkeypatch.setattr(socket.socket, "bind", refuse)
    assert ("no free local port" in str(find_shortage(error, None))) is is_shortage


def test_error_that_cannot_be_printed_is_no_shortage(exhausted):
    class Unprintable(Exception):
        __str__ = fail

    assert find_shortage(Unprintable(), None) is None


def test_translation_into_another_os_error_needs_no_check():
    assert find_shortage(chained(os_error(), cause=os_error()), None) is not None


def test_cycle_of_causes_is_no_shortage():
    error = RuntimeError()
    assert find_shortage(chained(error, cause=error), None) is None


@pytest.mark.long
@in_both
@pytest.mark.parametrize("http", [httpx, httpx2])
@simulated
async def test_key_stays_with_its_owner_through_a_shortage(world, http, backend, monkeypatch, caplog):
    """The idle connection to the other member would let a repeat succeed there."""

    async def program(coordinator):
        options = {"key": lambda request: "key", "to": lambda request: request.url.query or None}
        async with client_of(http, coordinator, **options) as client:
            await client.get(f"/?{OTHER}")
            with monkeypatch.context() as patch:
                patch.setattr(Socket, "open", fail)
                for _ in range(5):
                    with pytest.raises(http.ConnectError, match=NAMED) as raised:
                        await client.get("/")
                    await anyio.sleep(0.3)
            assert "nothing was sent" in str(raised.value)
            assert_only_the_shortage_is_reported(coordinator, caplog)
            assert (await client.get("/")).text == OWNER

    world.serve("a")
    world.serve("b")
    await world.call(program, backend)


@pytest.mark.parametrize("http", [httpx, httpx2])
@simulated
async def test_sync_transports_share_one_warning_until_it_is_due_again(world, http, monkeypatch, caplog):
    async def program(coordinator):
        def call_at(now):
            transport = GroupTransport(coordinator, GROUP)
            with monkeypatch.context() as patch, http.Client(transport=transport) as client:
                patch.setattr(shortages, "monotonic", lambda: now)
                patch.setattr(socket, "getaddrinfo", fail)
                with pytest.raises(http.ConnectError, match=NAMED):
                    client.post(f"http://{GROUP}/")

        await join_both(coordinator)
        call_at(0)
        call_at(WARNING_INTERVAL - 1)
        assert_only_the_shortage_is_reported(coordinator, caplog)
        call_at(WARNING_INTERVAL)
        assert len(warnings_in(caplog)) == 2

    await world.call(program)


@simulated
async def test_only_a_request_without_a_key_or_session_goes_to_another_member(world, caplog):
    async def program(coordinator):
        await join_both(coordinator)
        options = {"key": lambda request: request.headers.get("key"), "transport": short_of(OWNER)}
        async with client_of(httpx2, coordinator, **options) as client:
            for _ in range(2):
                assert (await client.post("/")).extensions["member_id"] == OTHER
            for headers in {"key": "key"}, {SESSION_HEADER: prefix_of(OWNER) + "1"}:
                with pytest.raises(httpx2.ConnectError, match=NAMED):
                    await client.post("/", headers=headers)
            assert_only_the_shortage_is_reported(coordinator, caplog)

    await world.call(program)


@simulated
async def test_shortage_while_loading_certificates_is_reported(world, exhausted, monkeypatch, caplog):
    async def program(coordinator):
        await join_both(coordinator)
        async with client_of(httpx2, coordinator) as client:
            with pytest.raises(OSError, match="Too many open files"):
                await client.post("/")
            assert_only_the_shortage_is_reported(coordinator, caplog)

    monkeypatch.setattr(httpx2, "create_ssl_context", fail)
    await world.call(program)


@simulated
async def test_shortage_that_the_caller_is_handling_excuses_no_member(world, exhausted):
    def refuse_owner(name):
        if name == OWNER:
            raise httpx2.ConnectError("refused")
        return httpx2.Response(200, text=name)

    async def request(member):
        return refuse_owner(member.name)

    async def program(coordinator):
        await join_both(coordinator)
        inner = httpx2.MockTransport(lambda request: refuse_owner(request.extensions["member_id"]))
        async with (
            client_of(httpx2, coordinator, key=lambda request: "key", transport=inner) as client,
            Clients(coordinator, GROUP, lambda host, port: nullcontext(), httpx2.ConnectError) as clients,
        ):
            try:
                fail()
            except OSError:
                assert (await client.post("/")).text == OTHER
                assert (await clients.call(request, key="key", attempts=2)).text == OTHER
        assert coordinator.stats()["calls"][GROUP]["attempts"][OWNER]["outage"] == 2

    await world.call(program)


@pytest.mark.parametrize(("key", "members"), [("key", {OWNER}), (None, {"a", "b"})])
@simulated
async def test_clients_repeat_a_keyed_call_only_at_its_owner(world, exhausted, key, members, caplog):
    called = []

    async def request(member):
        called.append(member.name)
        fail()

    async def program(coordinator):
        await join_both(coordinator)
        async with Clients(coordinator, GROUP, lambda host, port: nullcontext(), OSError) as clients:
            with pytest.raises(OSError, match=NAMED):
                await clients.call(request, key=key, attempts=4)
            with pytest.raises(OSError, match=NAMED):
                async with clients.use(key=key):
                    fail()
            assert_only_the_shortage_is_reported(coordinator, caplog)

    await world.call(program)
    assert (len(called), set(called)) == (4, members)


async def name_of(member):
    return member.name


@pytest.mark.parametrize("code", [EMFILE, ENOMEM, EADDRNOTAVAIL, EADDRINUSE])
@simulated
async def test_member_whose_own_shortage_is_reraised_in_the_caller_is_avoided(world, code, caplog):
    async def request(member):
        await anyio.sleep(0.01)
        if member.name == OWNER:
            raise os_error(code)
        return member.name

    async def program(coordinator):
        await join_both(coordinator)
        async with Clients(coordinator, GROUP, lambda host, port: nullcontext(), OSError) as clients:
            assert await clients.call(request, key="key", attempts=2) == OTHER
            await anyio.sleep(0.2)  # until the owner has a connection again
            assert [await clients.call(request) for _ in range(4)] == [OTHER] * 4

    await world.call(program)
    assert not any("caller's side" in warning for warning in warnings_in(caplog))


@pytest.mark.parametrize(
    ("text", "status", "served_by"),
    [
        (f"failed to connect to all addresses; socket: {os.strerror(EMFILE)}", None, OWNER),
        ("failed to connect to all addresses; Connection refused", None, OTHER),
        (os.strerror(EMFILE), 503, OTHER),
    ],
)
@simulated
async def test_short_caller_tells_its_own_outages_from_a_members(world, exhausted, text, status, served_by):
    errors = [Unavailable(text, status) for _ in range(4)]

    async def request(member):
        if member.name == OWNER and errors:
            raise errors.pop()
        return member.name

    async def program(coordinator):
        await join_both(coordinator)
        async with Clients(coordinator, GROUP, lambda host, port: nullcontext(), Unavailable) as clients:
            assert await clients.call(request, key="key", attempts=5) == served_by
        outages = coordinator.stats()["calls"][GROUP]["attempts"][OWNER]["outage"]
        assert outages == (0 if served_by == OWNER else 1)

    await world.call(program)


def connect_unless(errors):
    """Return a `connect` that fails for the members in `errors`, with their error numbers."""

    @asynccontextmanager
    async def connect(host, port):
        if (code := errors.get("ab"[port - 1])) is not None:
            raise os_error(code)
        yield

    return connect


@pytest.mark.long
@in_both
@simulated
async def test_clients_wait_for_a_connection_that_a_shortage_prevents(world, exhausted, backend, caplog):
    errors = {OWNER: EMFILE}

    async def program(coordinator):
        await join_both(coordinator)
        async with Clients(coordinator, GROUP, connect_unless(errors), (), find_timeout=6) as clients:
            for options in {"key": "key"}, {"to": OWNER}, {"where": lambda name, _: name == OWNER}:
                with pytest.raises(LookupError, match=NAMED):
                    await clients.call(name_of, **options)
            with pytest.raises(LookupError, match="rejected by 'where'"):
                await clients.call(name_of, where=lambda *_: False)
            assert await clients.call(name_of) == OTHER
            assert_only_the_shortage_is_reported(coordinator, caplog)
            errors.clear()
            assert await clients.call(name_of, key="key") == OWNER

    await world.call(program, backend)


@pytest.mark.parametrize("seconds", [7, 9])
@simulated
async def test_key_is_served_soon_after_a_long_shortage(world, exhausted, seconds):
    errors = {OWNER: EMFILE}

    async def program(coordinator):
        await join_both(coordinator)
        async with Clients(coordinator, GROUP, connect_unless(errors), (), find_timeout=0.3) as clients:
            await anyio.sleep(seconds)
            errors.clear()
            assert await clients.call(name_of, key="key") == OWNER

    await world.call(program)


@simulated
async def test_connection_that_hangs_after_a_shortage_is_not_explained_by_it(world, exhausted):
    errors = {OWNER: EMFILE}

    @asynccontextmanager
    async def connect(host, port):
        async with connect_unless(errors)(host, port):
            await anyio.sleep_forever()
            yield

    async def program(coordinator):
        await join_both(coordinator)
        async with Clients(coordinator, GROUP, connect, (), find_timeout=2) as clients:
            with pytest.raises(LookupError, match=NAMED):
                await clients.call(name_of, key="key")
            errors.clear()
            with pytest.raises(LookupError) as raised:
                await clients.call(name_of, key="key")
            assert "file descriptors" not in str(raised.value)

    await world.call(program)


@simulated
async def test_shortage_does_not_return_keys_to_a_member_that_refuses_connections(world, exhausted):
    errors = {OWNER: ECONNREFUSED}

    async def program(coordinator):
        await join_both(coordinator)
        async with Clients(coordinator, GROUP, connect_unless(errors), ()) as clients:
            assert await clients.call(name_of, key="key") == OTHER
            errors[OWNER] = EMFILE
            await anyio.sleep(1)
            assert await clients.call(name_of, key="key") == OTHER

    await world.call(program)
