"""HTTP/2, gRPC and WebSockets prove the cluster's key, and follow its rotation. All on loopback."""

import asyncio
import re
import socket
from contextlib import nullcontext
from functools import partial
from importlib import import_module
from unittest.mock import Mock

import httpx2
import pytest

from gossipgroups import PLAIN, Address
from gossipgroups.calling import AsyncGroupTransport, Clients, ServerTLS, advertised, grpc_channel
from gossipgroups.calling.tls import keychain
from tests.calling.sealed import GROUP, NEW, OLD, Cluster, context_of, in_asyncio, rotate_under_load, until
from tests.support.manual import ROOT, blocks_of

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("sdks")]


async def serve_hypercorn(cluster, coordinator):
    hypercorn, serve = import_module("hypercorn"), import_module("hypercorn.asyncio").serve
    (sample,) = [block.code for block in blocks_of(ROOT / "docs/calling.md") if "hypercorn" in block.code]
    names = {"hypercorn": hypercorn, "tls": ServerTLS(coordinator)}
    exec(sample, names)  # noqa: S102
    listener, stop = socket.create_server(("127.0.0.1", 0)), asyncio.Event()
    capabilities = names["tls"].capabilities(listener.getsockname()[1])
    config = names["Config"].from_mapping(
        bind=f"fd://{listener.detach()}", keep_alive_max_requests=10**9, loglevel="ERROR"
    )
    serving = asyncio.create_task(serve(cluster.app, config, shutdown_trigger=stop.wait))
    cluster.push_async_callback(asyncio.wait, [serving])
    cluster.callback(stop.set)
    await cluster.enter_async_context(advertised(coordinator, GROUP, capabilities))


async def serve_uvicorn(cluster, coordinator):
    pytest.importorskip("zttp")
    await cluster.serve(coordinator, http="zttp", http2=True)


async def serve_grpc(cluster, coordinator, options=()):
    async def echo(request, _context):
        return request

    async def watch(request, _context):
        yield request
        await asyncio.Event().wait()

    grpc, tls = import_module("grpc"), ServerTLS(coordinator)
    methods = {
        "Echo": grpc.unary_unary_rpc_method_handler(echo),
        "Watch": grpc.unary_stream_rpc_method_handler(watch),
    }
    handlers = [grpc.method_handlers_generic_handler("Agent", methods)]
    server = grpc.aio.server(handlers=handlers, options=options)
    port = tls.add_grpc_port(server, "127.0.0.1:0")
    await server.start()
    cluster.push_async_callback(server.stop, None)
    await cluster.enter_async_context(advertised(coordinator, GROUP, tls.capabilities(port)))
    return port


def echo(channel):
    return channel.unary_unary("/Agent/Echo")(b"hello")


async def is_admitted(channel):
    async with channel:
        try:
            return await echo(channel) == b"hello"
        except import_module("grpc").RpcError:
            return False


@pytest.mark.parametrize("serve", [serve_uvicorn, serve_hypercorn])
@in_asyncio
async def test_rotation_loses_no_call_over_http2(serve):
    async def call():
        assert (await client.post("/")).http_version == "HTTP/2"

    async with Cluster() as cluster:
        await serve(cluster, await cluster.join("alice"))
        client = await cluster.client_of(
            await cluster.join("caller"), inner=httpx2.AsyncHTTPTransport(http2=True)
        )
        await rotate_under_load(cluster, call)


@in_asyncio
async def test_application_sees_the_callers_scheme_over_http2():
    async with Cluster() as cluster:
        await serve_uvicorn(cluster, alice := await cluster.join("alice"))
        client = await cluster.client_of(alice, inner=httpx2.AsyncHTTPTransport(http2=True))
        for scheme in ("http", "https"):
            seen = (await client.post(f"{scheme}://agents/")).json()
            assert (seen["scheme"], seen["version"]) == (scheme, "2")


@in_asyncio
async def test_http2_stream_finishes_while_new_calls_move_to_the_new_key():
    async with Cluster() as cluster:
        await serve_hypercorn(cluster, alice := await cluster.join("alice"))
        client = await cluster.client_of(alice, inner=httpx2.AsyncHTTPTransport(http1=False, http2=True))
        before = (await client.post("/")).json()["port"]
        held = asyncio.create_task(client.post("/held"))
        await until(lambda: "/held" in cluster.app.paths)
        await cluster.switch_to_new_key()
        assert (await client.post("/")).json()["port"] != before
        cluster.app.release.set()
        assert (await held).json()["port"] == before


@in_asyncio
async def test_rotation_loses_no_call_over_grpc():
    async with Cluster() as cluster:
        await serve_grpc(cluster, await cluster.join("alice"))
        caller = await cluster.join("caller")
        async with Clients(caller, GROUP, grpc_channel, import_module("grpc").RpcError) as clients:
            await rotate_under_load(cluster, lambda: clients.call(lambda member: echo(member.client)))


@in_asyncio
async def test_grpc_options_of_the_reference_end_a_stream_under_a_removed_key():
    options = [(name, 500) for name in re.findall(r"`(grpc\.\w+)`", ServerTLS.add_grpc_port.__doc__)]
    async with Cluster() as cluster:
        alice = await cluster.join("alice", OLD, NEW)
        port = await serve_grpc(cluster, alice, options)
        async with grpc_channel("127.0.0.1", port, context_of(alice, alice, OLD)) as channel:
            stream = channel.unary_stream("/Agent/Watch")(b"hello")
            assert await stream.read() == b"hello"
            await alice.use_key(NEW.id)
            await alice.remove_key(OLD.id, force=True)
            with pytest.raises(import_module("grpc").RpcError):
                await asyncio.wait_for(stream.read(), 30)


@in_asyncio
async def test_grpc_server_admits_only_its_current_keys():
    async with Cluster() as cluster:
        grpc, alice = import_module("grpc"), await cluster.join("alice", OLD, NEW)
        port, caller = await serve_grpc(cluster, alice), await cluster.join("caller", OLD, NEW)
        old, new = context_of(caller, alice, OLD), context_of(caller, alice, NEW)
        anonymous = grpc.aio.secure_channel(
            f"127.0.0.1:{port}",
            grpc.ssl_channel_credentials(keychain.credentials_in(old).certificate.authority_pem),
            [("grpc.ssl_target_name_override", keychain.peer_name_in(old))],
        )
        assert not await is_admitted(anonymous)
        cases = [old, new, None, context_of(caller, caller)]
        admitted = [await is_admitted(grpc_channel("127.0.0.1", port, tls)) for tls in cases]
        assert admitted == [True, True, False, False]
        await alice.use_key(NEW.id)
        await alice.remove_key(OLD.id, force=True)
        assert [await is_admitted(grpc_channel("127.0.0.1", port, tls)) for tls in (old, new)] == [
            False,
            True,
        ]


@in_asyncio
async def test_grpc_server_refuses_its_last_key_once_that_is_removed():
    async with Cluster() as cluster:
        port = await serve_grpc(cluster, alice := await cluster.join("alice"))
        tls = context_of(alice, alice)
        await alice.add_key(PLAIN)
        await alice.use_key(PLAIN.id)
        await alice.remove_key(OLD.id)
        assert not await is_admitted(grpc_channel("127.0.0.1", port, tls))
        await alice.add_key(OLD)
        assert await is_admitted(grpc_channel("127.0.0.1", port, tls))


@in_asyncio
async def test_grpc_server_repeats_a_change_of_keys_that_has_failed(monkeypatch):
    async with Cluster() as cluster:
        port = await serve_grpc(cluster, alice := await cluster.join("alice"))
        await alice.add_key(NEW)
        tls = context_of(alice, alice, NEW)
        with monkeypatch.context() as patch:
            patch.setattr("grpc.ssl_server_certificate_configuration", Mock(side_effect=MemoryError))
            assert not await is_admitted(grpc_channel("127.0.0.1", port, tls))
        assert await is_admitted(grpc_channel("127.0.0.1", port, tls))


@in_asyncio
async def test_grpc_works_in_a_cluster_without_a_key():
    async with Cluster() as cluster:
        await serve_grpc(cluster, alice := await cluster.join("alice", PLAIN))
        async with Clients(alice, GROUP, grpc_channel, OSError) as clients:
            assert await clients.call(lambda member: echo(member.client)) == b"hello"


@pytest.mark.parametrize("implementation", ["wsproto", "websockets-sansio"])
@in_asyncio
async def test_websocket_outlasts_the_switch_but_not_the_removal(implementation, monkeypatch):
    def connect(host, port, tls=None):
        url = f"{'wss' if tls else 'ws'}://{Address(host, port)}"
        return nullcontext(lambda: websockets.connect(url, ssl=tls, proxy=None))

    monkeypatch.setattr(keychain, "REMOVAL_GRACE", 0.1)
    websockets = import_module("websockets")
    async with Cluster() as cluster:
        await cluster.serve(alice := await cluster.join("alice"), ws=implementation)
        async with (
            Clients(await cluster.join("caller"), GROUP, connect, OSError) as clients,
            clients.use() as member,
            member.client() as connection,
        ):
            await cluster.switch_to_new_key()
            await connection.send("hello")
            assert await connection.recv() == "wss hello"
            await alice.remove_key(OLD.id)
            with pytest.raises(websockets.ConnectionClosedError):
                await connection.recv()


@pytest.fixture
def proxy(monkeypatch):
    """Name a proxy that refuses every connection."""
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        for name in ("http_proxy", "https_proxy", "grpc_proxy"):
            monkeypatch.setenv(name, f"http://127.0.0.1:{closed.getsockname()[1]}")
        for name in ("no_proxy", "NO_PROXY", "no_grpc_proxy"):
            monkeypatch.delenv(name, raising=False)
        yield


@in_asyncio
async def test_grpc_channel_ignores_the_proxy_of_the_environment(proxy):
    async with Cluster() as cluster:
        port = await serve_grpc(cluster, alice := await cluster.join("alice"))
        assert await is_admitted(grpc_channel("127.0.0.1", port, context_of(alice, alice)))


@in_asyncio
async def test_websocket_recipe_ignores_the_proxy_of_the_environment(proxy):
    def connect(host, port, tls=None):
        names = {"nullcontext": nullcontext, "partial": partial, "websockets": import_module("websockets")}
        return eval(recipe, names | {"address": Address(host, port), "tls": tls})  # noqa: S307

    recipe = (ROOT / "docs/calling.md").read_text("utf-8").split("| WebSocket | `")[1].split("`")[0]
    async with Cluster() as cluster:
        await cluster.serve(alice := await cluster.join("alice"))
        async with (
            Clients(alice, GROUP, connect, OSError) as clients,
            clients.use() as member,
            member.client() as connection,
        ):
            await connection.send("hello")
            assert await connection.recv() == "wss hello"


@in_asyncio
async def test_inner_transport_on_aiohttp_fails_unsent_with_the_remedy(monkeypatch):
    def fail_to_resolve(*arguments, **options):
        raise socket.gaierror(socket.EAI_NONAME, "unknown name")

    async with Cluster() as cluster:
        await cluster.serve(alice := await cluster.join("alice"))
        httpx, inner = import_module("httpx"), import_module("httpx_aiohttp").AiohttpTransport()
        monkeypatch.setattr(socket, "getaddrinfo", fail_to_resolve)
        async with httpx.AsyncClient(transport=AsyncGroupTransport(alice, GROUP, transport=inner)) as client:
            with pytest.raises(httpx.TransportError, match=r"httpcore.*admit_anyone\(\)"):
                await client.post("http://agents/")
        assert cluster.app.paths == []
