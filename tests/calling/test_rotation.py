"""Sealed calls through a rotation of the key. `tests/sdks/test_keys.py` has HTTP/2, gRPC and WebSockets."""

import asyncio
from collections import Counter
from contextlib import closing, suppress

import httpx
import httpx2
import pytest

from gossipgroups.calling import Clients, GroupTransport, ServerTLS
from gossipgroups.calling.caller.roster import Roster
from gossipgroups.calling.tls import keychain
from tests.calling.sealed import (
    GROUP,
    NEW,
    OLD,
    Cluster,
    connect_http,
    context_of,
    in_asyncio,
    port_of,
    rotate_under_load,
    until,
)
from tests.support.waiting import LIMIT

pytestmark = pytest.mark.long


@pytest.fixture
def short_grace(monkeypatch):
    monkeypatch.setattr(keychain, "REMOVAL_GRACE", 0.1)


@in_asyncio
async def test_rotation_loses_no_call():
    async with Cluster() as cluster:
        await cluster.serve(await cluster.join("alice"))
        caller = await cluster.join("caller")
        client = await cluster.client_of(caller)
        blocking = cluster.enter_context(
            httpx2.Client(transport=GroupTransport(caller, GROUP), timeout=LIMIT)
        )
        clients = await cluster.enter_async_context(
            Clients(caller, GROUP, connect_http, httpx2.TransportError)
        )
        await rotate_under_load(
            cluster,
            lambda: client.post("/"),
            lambda: asyncio.to_thread(blocking.post, "http://agents/"),
            lambda: clients.call(lambda member: member.client.post("/")),
        )


@in_asyncio
async def test_open_call_finishes_under_the_old_key_while_new_calls_move():
    async with Cluster() as cluster:
        await cluster.serve(alice := await cluster.join("alice"))
        client = await cluster.client_of(alice)
        held = asyncio.create_task(client.post("/held"))
        await until(lambda: cluster.app.paths)
        before = (await client.post("/")).json()["port"]
        await cluster.switch_to_new_key()
        assert (await client.post("/")).json()["port"] != before
        cluster.app.release.set()
        assert (await held).is_success


@in_asyncio
async def test_callers_without_a_common_key_reach_a_server_that_has_both():
    async with Cluster() as cluster:
        await cluster.serve(await cluster.join("alice", OLD, NEW))
        for name, key in (("behind", OLD), ("ahead", NEW)):
            assert (await (await cluster.client_of(await cluster.join(name, key))).post("/")).is_success


@in_asyncio
async def test_caller_that_has_not_heard_of_a_removal_tries_its_other_key(monkeypatch):
    async with Cluster() as cluster:
        await cluster.serve(alice := await cluster.join("alice", NEW))
        caller = await cluster.join("caller", NEW, OLD)
        monkeypatch.setattr(f"{Roster.__module__}.unpack_key_ids", lambda _: (OLD.id, NEW.id))
        assert (await (await cluster.client_of(caller)).post("/")).extensions["member_id"] == alice.member_id
        assert cluster.app.paths == ["/"]


@in_asyncio
async def test_member_without_a_common_key_is_named():
    async with Cluster() as cluster:
        await cluster.join("seed", OLD, NEW)
        await cluster.serve(await cluster.join("alice", NEW))
        client = await cluster.client_of(await cluster.join("caller", OLD))
        with pytest.raises(
            httpx2.ConnectError, match=r"'alice'.*none of this process's keys.*nothing was sent"
        ):
            await client.post("/")


@pytest.mark.usefixtures("short_grace")
@in_asyncio
async def test_server_ends_the_connections_of_a_key_that_only_it_has_removed():
    async with Cluster() as cluster:
        port = port_of(await cluster.serve(alice := await cluster.join("alice", OLD, NEW)))
        thief = context_of(await cluster.join("thief", OLD, NEW), alice)
        reader, writer = await asyncio.open_connection("127.0.0.1", port, ssl=thief)
        with closing(writer):
            writer.write(b"GET /held HTTP/1.1\r\nhost: agents\r\n\r\n")
            await reader.readuntil(b"\r\n1\r\n \r\n")
            await alice.use_key(NEW.id)
            await alice.remove_key(OLD.id, force=True)
            with suppress(ConnectionResetError):
                assert await reader.read() == b""
        with pytest.raises(OSError, match="CERTIFICATE_VERIFY_FAILED"):
            await asyncio.open_connection("127.0.0.1", port, ssl=thief)


@pytest.mark.usefixtures("short_grace")
@in_asyncio
async def test_own_server_stops_answering_a_removed_key():
    async def echo(reader, writer):
        with closing(writer), suppress(OSError):
            while data := await reader.read(1):
                writer.write(data)

    async with Cluster() as cluster:
        alice, thief = await cluster.join("alice", OLD, NEW), await cluster.join("thief", OLD, NEW)
        server = await asyncio.start_server(echo, "127.0.0.1", ssl=ServerTLS(alice).create_context())
        address = (await cluster.enter_async_context(server)).sockets[0].getsockname()
        reader, writer = await asyncio.open_connection(*address, ssl=context_of(thief, alice))
        with closing(writer), suppress(ConnectionResetError):
            writer.write(b"a")
            assert await reader.read(1) == b"a"
            await alice.use_key(NEW.id)
            await alice.remove_key(OLD.id, force=True)
            writer.write(b"b")
            while await reader.read(1):  # until the grace is over
                writer.write(b"b")


@pytest.mark.usefixtures("short_grace")
@pytest.mark.parametrize("http", [httpx, httpx2])
@in_asyncio
async def test_callers_end_their_streams_under_a_key_that_only_they_have_removed(http):
    async def endless(scope, receive, send):
        await send({"type": "http.response.start", "status": 200, "headers": []})
        streams["open"] += 1
        while not release.is_set():
            await send({"type": "http.response.body", "body": b".", "more_body": True})
            await asyncio.sleep(0.01)
        await send({"type": "http.response.body"})

    async def hold(clients):
        async with clients.use():
            streams["open"] += 1
            await asyncio.Event().wait()

    async with Cluster() as cluster:
        streams, release = Counter(), cluster.app.release
        endless.release, cluster.app = release, endless
        await cluster.serve(await cluster.join("alice", OLD, NEW))
        caller = await cluster.join("caller", OLD, NEW)
        client = await cluster.client_of(caller, http)
        blocking = cluster.enter_context(
            httpx2.Client(transport=GroupTransport(caller, GROUP), timeout=LIMIT)
        )
        clients = await cluster.enter_async_context(
            Clients(caller, GROUP, connect_http, httpx2.TransportError)
        )
        calls = client.post("/"), asyncio.to_thread(blocking.post, "http://agents/"), hold(clients)
        outcomes = asyncio.gather(*calls, return_exceptions=True)
        await until(lambda: streams["open"] == len(calls))
        await caller.use_key(NEW.id)
        await caller.remove_key(OLD.id, force=True)
        errors = await outcomes
        assert list(map(type, errors)) == [http.ReadError, httpx2.ReadError, TimeoutError]
        assert all("key of this connection has been removed" in str(error) for error in errors[:2])
