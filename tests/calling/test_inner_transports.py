"""An inner transport that changes a request cannot silently remove its seal. All on loopback."""

import asyncio
import ssl
from contextlib import closing, suppress

import httpx
import httpx2
import pytest

from gossipgroups.calling import GroupTransport
from gossipgroups.calling.rules.choice import SEALED_PORT
from gossipgroups.calling.tls.certificates import Certificate
from tests.calling.sealed import GROUP, NEW, Cluster, in_asyncio
from tests.support.waiting import LIMIT

pytestmark = [
    pytest.mark.long,
    pytest.mark.parametrize("http", [httpx, httpx2]),
    pytest.mark.parametrize("is_async", [True, False], ids=["async", "thread"]),
]


async def wait_for_earlier_connections(port):
    """Queue behind them, because asyncio leaks a connection that it is accepting when its server closes."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    with closing(writer):
        writer.write_eof()
        await reader.read()
    await writer.wait_closed()


async def advertise_impostor(cluster, caller, received, tls=None):
    """Publish a sealed member whose port belongs to a server without the key, and return that port."""

    async def answer(reader, writer):
        with closing(writer), suppress(OSError):
            if data := await reader.read(4096):
                received.append(data)
                writer.write(b"HTTP/1.1 200 OK\r\ncontent-length: 6\r\n\r\nforged")

    server = await cluster.enter_async_context(await asyncio.start_server(answer, "127.0.0.1", ssl=tls))
    port = server.sockets[0].getsockname()[1]
    if tls is None:
        cluster.push_async_callback(wait_for_earlier_connections, port)
    await caller.join_group(GROUP, {SEALED_PORT: port}, create=True)
    return port


async def get(cluster, caller, http, is_async, change=lambda request: None, **options):
    """Make a request through an inner transport that has these `options`, and applies `change` to it."""

    class AsyncInner(http.AsyncHTTPTransport):
        async def handle_async_request(self, request):
            change(request)
            await (response := await super().handle_async_request(request)).aread()
            return response

    class Inner(http.HTTPTransport):
        def handle_request(self, request):
            change(request)
            (response := super().handle_request(request)).read()
            return response

    def get_in_thread():
        transport = GroupTransport(caller, GROUP, transport=Inner(**options))
        with http.Client(transport=transport, timeout=LIMIT) as client:
            return client.get("http://agents/")

    if is_async:
        return await (await cluster.client_of(caller, http, AsyncInner(**options))).get("/")
    return await asyncio.to_thread(get_in_thread)


@pytest.mark.parametrize("parts", [{"scheme": "http"}, {"scheme": "http", "host": "127.0.0.1"}], ids=str)
@in_asyncio
async def test_rewritten_url_fails_unsent(http, is_async, parts):
    def rewrite(request):
        request.url = request.url.copy_with(**parts)

    async with Cluster() as cluster:
        await advertise_impostor(cluster, caller := await cluster.join("caller"), received := [])
        with pytest.raises(http.ConnectError, match=r"not proved.*nothing was sent.*scheme, host"):
            await get(cluster, caller, http, is_async, rewrite)
    assert received == []


@in_asyncio
async def test_request_through_a_proxy_fails_unsent(http, is_async):
    async with Cluster() as cluster:
        port = await advertise_impostor(cluster, caller := await cluster.join("caller"), received := [])
        with pytest.raises(http.ConnectError, match=r"nothing was sent.*directly"):
            await get(cluster, caller, http, is_async, proxy=f"http://127.0.0.1:{port}")
    assert received == []


@pytest.mark.parametrize("scheme", ["http", "https"])
@in_asyncio
async def test_reply_is_refused_if_the_trace_was_dropped(http, is_async, scheme):
    def bypass(request):
        request.url = request.url.copy_with(scheme=scheme, host="127.0.0.1")
        del request.extensions["trace"]

    Certificate(NEW, "other", "stranger").load_into(tls := ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER))
    async with Cluster() as cluster:
        caller, received = await cluster.join("caller"), []
        await advertise_impostor(cluster, caller, received, tls if scheme == "https" else None)
        with pytest.raises(http.ProtocolError, match=r"not proved.*sent unprotected.*`trace`"):
            await get(cluster, caller, http, is_async, bypass, verify=False)
    assert len(received) == 1


@pytest.mark.parametrize("connection", ["keep-alive", "close"])
@in_asyncio
async def test_reply_that_the_inner_transport_has_read_is_accepted(http, is_async, connection):
    def set_header(request):
        request.headers["connection"] = connection

    async with Cluster() as cluster:
        await cluster.serve(alice := await cluster.join("alice"))
        assert (await get(cluster, alice, http, is_async, set_header)).is_success
