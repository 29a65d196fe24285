"""Listening addresses, readiness, internal errors and shutdown of the web application."""

import socket
import subprocess
import sys
import threading
from unittest.mock import AsyncMock, Mock
from urllib.parse import urlsplit

import httpx
import pytest
import trio
import uvicorn
from click.testing import CliRunner
from starlette.applications import Starlette
from starlette.routing import Mount

import gossipgroups as gg
from gossipgroups.cli.commands import gossipgroups
from gossipgroups.web import make_app
from gossipgroups.web.middleware import local_hosts_only
from tests.support.commands import running
from tests.support.waiting import LIMIT, eventually, wait_until
from tests.web.asgi import Reader, client_of
from tests.web.serving import a_coordinator, get, serving


def require_address(host):
    try:
        socket.create_server((host, 0), family=socket.AF_INET6 if ":" in host else socket.AF_INET).close()
    except OSError:
        pytest.skip(f"needs the address {host}")


@pytest.fixture
def coordinator():
    with a_coordinator("a") as started:
        yield started


@pytest.mark.parametrize(("address", "printed"), [("127.0.1.1:0", "127.0.1.1"), ("[::1]:0", "::1")])
def test_printed_url_is_reachable(coordinator, address, printed):
    require_address(printed)
    with serving(coordinator, address) as url:
        assert urlsplit(url).hostname == printed
        assert get(url).status_code == 200


WILDCARDS = """
import socket
from http.client import HTTPConnection
from gossipgroups.web.server import Server

def check(wildcard, port, *hosts):
    server = Server(f"{wildcard}:{port}")
    assert server.url == f"http://127.0.0.1:{port}/"
    for host in hosts:
        connection = HTTPConnection(host, port)
        connection.request("GET", "/live")
        assert connection.getresponse().status == 200
    server.stop()  # a thread that is still in uvloop can crash the interpreter's exit

check("0.0.0.0", 8080, "127.0.0.1")
check("[::]", 8081, "127.0.0.1", "::1")
socket.has_ipv6 = False
check("[::]", 8082, "127.0.0.1")
"""


@pytest.mark.long
def test_wildcards_serve_their_address_families_and_print_loopback(lab):
    subprocess.run([*lab.host().within, sys.executable, "-c", WILDCARDS], check=True, timeout=LIMIT)


async def test_only_local_host_headers_are_accepted(coordinator):
    async with client_of(local_hosts_only(make_app(coordinator), "Web-1")) as client:
        for host in ("web-1:80", "LOCALHOST", "127.0.1.1:80", "[::1]:80"):
            assert (await client.get("/live", headers={"host": host})).status_code == 200, host
        for host in ("", "[", "192.0.2.1", "127.0.0.1.example.org", "localhost.example.org"):
            assert (await client.get("/live", headers={"host": host})).status_code == 400, host


async def test_ready_follows_the_number_of_live_nodes(coordinator):
    async with client_of(make_app(coordinator, min_nodes=2)) as client:
        assert (await client.get("/ready")).status_code == 503
        assert (await client.get("/live")).status_code == 200
        with a_coordinator("b", coordinator):
            await eventually(lambda: len(coordinator.nodes()) == 2)
            assert (await client.get("/ready")).status_code == 200
        await eventually(lambda: not all(node.status.live for node in coordinator.nodes()))
        assert (await client.get("/ready")).status_code == 503


@pytest.mark.parametrize(("is_ready", "status"), [(False, 503), (True, 200)])
async def test_ready_asks_the_application(coordinator, is_ready, status):
    async with client_of(make_app(coordinator, ready=lambda: is_ready)) as client:
        assert (await client.get("/ready")).status_code == status
        assert (await client.get("/live")).status_code == 200


@pytest.mark.parametrize(("is_ready", "status"), [(False, 503), (True, 200)])
async def test_ready_awaits_an_async_check(coordinator, is_ready, status):
    check = AsyncMock(return_value=is_ready)
    for ready in (check, lambda: check("orders")):
        async with client_of(make_app(coordinator, ready=ready)) as client:
            assert (await client.get("/ready")).status_code == status


def test_ready_must_be_a_function():
    with pytest.raises(gg.InvalidValue, match="'ready'"):
        make_app(a_coordinator("a"), ready=False)


@pytest.mark.parametrize("value", [0, True, 1.5, "2"])
def test_bad_min_nodes_is_refused(value):
    with pytest.raises(gg.InvalidValue, match="min_nodes"):
        make_app(a_coordinator("a"), min_nodes=value)


@pytest.mark.long
def test_node_is_not_ready_below_min_nodes():
    with running("node", "--alone", "--http", "0", "--min-nodes", "3", "--json") as node:
        reply = get(node.event("Serving")["url"] + "ready")
    assert (reply.status_code, reply.text) == (503, "too few live nodes: 1 of the required 3\n")


@pytest.mark.parametrize("flags", [["--min-nodes", "3"], ["--public-page"]])
def test_flags_of_the_server_require_http(flags):
    result = CliRunner().invoke(gossipgroups, ["node", *flags])
    assert result.exit_code == 2
    assert "serve it with --http" in result.output


@pytest.mark.parametrize(
    ("path", "broken", "status"),
    [
        ("metrics", "metrics._convergence", 500),
        ("members", "app.node_row", 500),
        ("events", "live._state", 200),
    ],
)
def test_handler_error_fails_only_its_request(coordinator, internal_errors, path, broken, status):
    with serving(coordinator) as url, pytest.MonkeyPatch.context() as patch:
        patch.setattr(f"gossipgroups.web.{broken}", Mock(side_effect=KeyError))
        assert [get(url + path).status_code for _ in range(3)] == [status] * 3
        assert get(url + "ready").status_code == 200
    assert [record.args["count"] for record in internal_errors] == [1, 2]


async def test_client_disconnect_is_not_an_internal_error(coordinator, internal_errors):
    reader = Reader(make_app(coordinator, page=True))
    reader._send = Mock(side_effect=ConnectionResetError)
    with trio.fail_after(LIMIT), pytest.raises((ConnectionResetError, ExceptionGroup)):
        await reader.run()
    assert not internal_errors


def test_server_crash_is_logged_and_membership_continues(coordinator, monkeypatch, internal_errors):
    monkeypatch.setattr(uvicorn.Server, "run", Mock(side_effect=KeyError))
    with serving(coordinator) as url:
        # If the reset meets the request's write, httpx ignores it, and then reads the end of the stream.
        with pytest.raises((httpx.NetworkError, httpx.RemoteProtocolError)):
            get(url)
        assert [record.args["component"] for record in internal_errors] == ["the HTTP server"]
        assert coordinator.join_group("g", create=True).get(LIMIT)


def test_open_page_does_not_block_host_shutdown(coordinator, monkeypatch):
    """sse-starlette cannot detect the shutdown of a server in another thread."""
    monkeypatch.setattr("gossipgroups.web.app.PAGE_STREAM_SECONDS", 0.5)
    host = Starlette(routes=[Mount("/gossip", make_app(coordinator, page=True))])
    server = uvicorn.Server(uvicorn.Config(host, log_config=None, ws="none"))
    with socket.create_server(("127.0.0.1", 0)) as listener:
        url = f"http://127.0.0.1:{listener.getsockname()[1]}/gossip/events?renew"
        thread = threading.Thread(target=server.run, args=([listener],), daemon=True)
        thread.start()
        with httpx.stream("GET", url, trust_env=False, timeout=LIMIT) as reply:
            server.should_exit = True
            wait_until(lambda: not thread.is_alive(), "the server stops")
            assert b"event: renew" in reply.read()
