"""In a cluster with a key, a port is open only if its program has asked for that."""

import asyncio
import ssl
from contextlib import closing, nullcontext

import anyio
import httpx2
import pytest

from gossipgroups import PLAIN, InvalidValue, KeyFile, KeyRing, get_coordinator, open_coordinator
from gossipgroups.calling import Clients, Server, ServerTLS, advertised
from gossipgroups.calling.rules.choice import OPEN, PORT, SEALED_PORT
from gossipgroups.calling.server import sealed_connection
from tests.calling.sealed import GROUP as SEALED_GROUP
from tests.calling.sealed import OLD, Cluster, in_asyncio, port_of, until
from tests.calling.world import GROUP, config_of, reply, simulated, trusting

ALONE = "gossip:///alone?bind=127.0.0.1:0"


async def greet(scope, receive, send):
    await reply(send, "hello")


@pytest.fixture
def keys(tmp_path):
    return KeyFile(tmp_path / "cluster.keys")


@pytest.mark.parametrize("client_certificates", [ssl.CERT_NONE, ssl.CERT_OPTIONAL])
@simulated
async def test_certificate_does_not_replace_the_check_of_the_key(world, certificate, client_certificates):
    async def program(coordinator):
        config = config_of(greet, ssl_certfile=certificate, ssl_cert_reqs=client_certificates)
        server = Server(config, coordinator, GROUP)
        with pytest.raises(InvalidValue, match=r"certificate in uvicorn.Config.*admit_anyone\(\)"):
            await server.serve()
        assert not server.started

    await world.call(program)


@simulated
async def test_server_may_require_client_certificates_instead_of_the_key(world, certificate):
    async def program(coordinator):
        tls = {"ssl_certfile": certificate, "ssl_ca_certs": certificate, "ssl_cert_reqs": ssl.CERT_REQUIRED}
        async with Server(config_of(greet, port=80, **tls), coordinator, GROUP).in_lifespan():
            assert await coordinator.get_member_capabilities(GROUP, "client") == {PORT: 80, OPEN: True}
            (context := trusting(certificate)).load_cert_chain(certificate)
            async with httpx2.AsyncClient(verify=context, trust_env=False) as client:
                response = await client.get("https://client:80", extensions={"sni_hostname": GROUP})
            assert response.text == "hello"

    await world.call(program)


@simulated
async def test_server_with_a_certificate_stops_when_its_node_gets_a_key(world, certificate, keys):
    async def program():
        async with get_coordinator(f"{ALONE}&keys={keys.path}", seeds=()) as coordinator:
            server = Server(config_of(greet, ssl_certfile=certificate), coordinator, GROUP)
            serving = asyncio.create_task(server.serve())
            await anext(coordinator.views(GROUP, min_members=1))
            await coordinator.add_key(OLD)
            with pytest.raises(InvalidValue, match=r"certificate in uvicorn\.Config"):
                await serving

    keys.write(KeyRing([PLAIN]))
    await world.network.run_asyncio("a", program)


@simulated
async def test_plain_port_is_advertised_only_with_the_mark(world):
    async def program(coordinator):
        with pytest.raises(InvalidValue, match=rf"plain port 80.*ServerTLS.*{OPEN}"):
            await advertised(coordinator, GROUP, {PORT: 80}).__aenter__()
        async with advertised(coordinator, GROUP, {SEALED_PORT: 80}):
            with pytest.raises(InvalidValue, match="plain port 81"):
                await coordinator.update_capabilities(GROUP, {PORT: 81})
        async with advertised(coordinator, GROUP, {PORT: 80, OPEN: True}):
            await coordinator.update_capabilities(GROUP, {"load": 1})
            published = await coordinator.get_member_capabilities(GROUP, "client")
            assert published == {PORT: 80, OPEN: True, "load": 1}

    await world.call(program)


@pytest.mark.parametrize("backend", ["asyncio", "trio"])
@pytest.mark.parametrize(
    ("ring", "mark", "is_ended"),
    [([PLAIN, OLD], {}, True), ([PLAIN, OLD], {OPEN: True}, False), ([OLD, PLAIN], {}, False)],
    ids=["plain", "open on purpose", "sealed"],
)
@simulated
async def test_removal_of_plain_ends_the_block_of_a_plain_port(world, keys, backend, ring, mark, is_ended):
    async def advertise(coordinator):
        async with advertised(coordinator, GROUP, ServerTLS(coordinator).capabilities(80, **mark)):
            await coordinator.use_key(OLD.id)
            await coordinator.remove_key(PLAIN.id)
            await anyio.sleep(10)

    async def program():
        if backend == "trio":
            node = open_coordinator("a", bind="127.0.0.1:0", seeds=(), keys=keys.path)
        else:
            node = get_coordinator(f"{ALONE}&keys={keys.path}", seeds=())
        async with node as coordinator:
            if is_ended:
                with pytest.raises(InvalidValue, match="has enabled encryption; restart the server"):
                    await advertise(coordinator)
            else:
                await advertise(coordinator)

    keys.write(KeyRing(ring))
    run = world.network.run if backend == "trio" else world.network.run_asyncio
    await run("a", program)


@pytest.mark.long
@pytest.mark.parametrize("loop", ["asyncio", "uvloop"])
@in_asyncio
async def test_running_server_is_sealed_by_the_steps_that_enable_encryption(loop, monkeypatch):
    async def wait_for_calls(*, with_tls):
        while True:
            response = (await client.post("/")).raise_for_status()
            if (response.extensions["network_stream"].get_extra_info("ssl_object") is not None) == with_tls:
                return

    async def call_without_the_key():
        async with httpx2.AsyncClient(verify=False, trust_env=False) as curl:
            return await curl.get(f"http://127.0.0.1:{port_of(server)}/")

    monkeypatch.setattr(sealed_connection, "REMOVAL_GRACE", 0)
    async with Cluster() as cluster:
        server = await cluster.serve(alice := await cluster.join("alice", PLAIN, OLD))
        client = await cluster.client_of(alice)
        reader, writer = await asyncio.open_connection("127.0.0.1", port_of(server))
        cluster.enter_context(closing(writer))
        writer.write(b"GET /held HTTP/1.1\r\nhost: agents\r\n\r\n")
        await until(lambda: "/held" in cluster.app.paths)

        for key in (OLD, PLAIN, OLD):  # this step can be undone
            await alice.use_key(key.id)
            await wait_for_calls(with_tls=key is OLD)
            assert (await call_without_the_key()).json()["scheme"] == "http"

        await alice.remove_key(PLAIN.id)
        assert b"scheme" not in await reader.read()  # the open stream is cut off
        assert (await call_without_the_key()).status_code == 403
        await wait_for_calls(with_tls=True)
        assert list(server.capabilities) == [SEALED_PORT]


@pytest.mark.long
@in_asyncio
async def test_plain_connection_of_a_cancelled_server_ends_with_plain(monkeypatch):
    monkeypatch.setattr(sealed_connection, "REMOVAL_GRACE", 0)
    async with Cluster() as cluster:
        server = cluster.create_server(alice := await cluster.join("alice", OLD, PLAIN))
        serving = asyncio.create_task(server.serve())
        await anext(alice.views(SEALED_GROUP, min_members=1))
        reader, writer = await asyncio.open_connection("127.0.0.1", port_of(server))
        cluster.enter_context(closing(writer))
        writer.write(request := b"GET / HTTP/1.1\r\nhost: agents\r\n\r\n")
        await reader.readuntil(b"0\r\n\r\n")
        serving.cancel()
        await asyncio.wait([serving])
        await alice.remove_key(PLAIN.id)
        await cluster.wait_for_keys(OLD)
        writer.write(request)
        assert (await reader.read(1), cluster.app.paths) == (b"", ["/"])


@pytest.mark.long
@in_asyncio
async def test_block_that_has_a_plain_client_ends_with_plain():
    def connect(host, port, tls=None):
        return nullcontext()

    async def use(clients):
        async with clients.use():
            await alice.use_key(OLD.id)
            await until(lambda: SEALED_PORT in server.capabilities)
            await alice.remove_key(PLAIN.id)
            await asyncio.Event().wait()

    async with Cluster() as cluster:
        server = await cluster.serve(alice := await cluster.join("alice", PLAIN, OLD))
        async with Clients(alice, SEALED_GROUP, connect, errors=OSError) as clients:
            with pytest.raises(OSError, match="alice"):
                await use(clients)
