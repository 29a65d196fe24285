"""Who may read the live page, the members and the metrics."""

import subprocess
import sys

import httpx
import pytest
from starlette.responses import PlainTextResponse

import gossipgroups as gg
from gossipgroups.web import make_app
from gossipgroups.web.middleware import loopback_clients_only
from tests.support.commands import running
from tests.support.waiting import LIMIT
from tests.web.asgi import client_of
from tests.web.serving import a_coordinator, get

PUBLIC, PRIVATE = ("live", "ready", "metrics"), ("", "members", "events")


async def test_make_app_reveals_no_address_or_capability_by_default():
    with a_coordinator("a") as coordinator:
        coordinator.join_group("g", {"token": "secret"}, create=True).get()
        async with client_of(make_app(coordinator)) as client:
            replies = {path: await client.get(f"/{path}") for path in PUBLIC + PRIVATE}
        address = str(coordinator.node.address)
    assert [reply.status_code for reply in replies.values()] == [200] * 3 + [404] * 3
    assert "page=True" in replies["members"].text
    assert not [path for path, reply in replies.items() if "secret" in reply.text or address in reply.text]


@pytest.mark.parametrize("name", ["page", "public_metrics"])
def test_argument_that_opens_a_route_must_be_a_boolean(name):
    with pytest.raises(gg.InvalidValue, match=f"'{name}' must be True or False, got 'false'"):
        make_app(lambda: None, **{name: "false"})


PRIVATE_CLIENTS = [
    ((host, 1), {})
    for host in ("127.0.0.1", "10.0.0.7", "::ffff:10.0.0.7", "100.64.0.7", "fd00::7", "testclient")
] + [(None, {})]
PUBLIC_CLIENTS = [
    (("127.0.0.1", 1), {"X-Forwarded-For": "203.0.113.7"}),
    (("10.0.0.7", 1), {"Forwarded": "for=10.0.0.8"}),
    (("11.0.0.7", 1), {}),
    (("::ffff:11.0.0.7", 1), {}),
    (("2a00::7", 1), {}),
]
"""These addresses are only written into an ASGI scope."""


@pytest.mark.parametrize(
    ("arguments", "refused"), [({}, PUBLIC_CLIENTS), ({"public_metrics": True}, []), ({"page": True}, [])]
)
async def test_public_clients_get_the_metrics_only_if_the_program_says_so(arguments, refused):
    with a_coordinator("a") as coordinator:
        coordinator.create_group("customer").get()
        app = make_app(coordinator, **arguments)
        for client, headers in PRIVATE_CLIENTS + PUBLIC_CLIENTS:
            transport = httpx.ASGITransport(app, client=client)
            async with httpx.AsyncClient(
                transport=transport, base_url="http://shop", headers=headers
            ) as http:
                ready, metrics = await http.get("/ready"), await http.get("/metrics")
            expected = (403, False) if (client, headers) in refused else (200, True)
            assert (metrics.status_code, "customer" in metrics.text) == expected, (client, headers)
            assert ready.status_code == 200


async def test_public_client_does_not_learn_why_the_process_is_not_ready():
    with a_coordinator("a") as coordinator:
        coordinator._handle.intake.add_check("server", lambda: "the server of group 'customer' is stopping")
        async with client_of(make_app(coordinator)) as client:
            private = await client.get("/ready")
            public = await client.get("/ready", headers={"X-Forwarded-For": "203.0.113.7"})
    assert (private.status_code, "customer" in private.text) == (503, True)
    assert (public.status_code, public.text) == (503, "not ready\n")


@pytest.mark.parametrize(
    ("client", "headers", "status"),
    [
        ("127.0.0.1", {}, 200),
        ("::1", {"host": "[::1]:8080"}, 200),
        ("::ffff:127.0.0.1", {}, 200),
        ("127.0.0.1", {"host": "web-1:8080"}, 200),
        ("192.0.2.1", {}, 403),
        ("::ffff:192.0.2.1", {}, 403),
        ("127.0.0.1", {"host": "rebound.example.org"}, 403),
        ("127.0.0.1", {"X-Forwarded-For": "192.0.2.1"}, 403),
        ("127.0.0.6", {"X-Forwarded-Proto": "http"}, 403),
        ("127.0.0.1", {"Forwarded": "for=192.0.2.1"}, 403),
    ],
)
async def test_only_direct_clients_on_loopback_are_admitted(client, headers, status):
    transport = httpx.ASGITransport(loopback_clients_only(PlainTextResponse(), "Web-1"), client=(client, 1))
    async with httpx.AsyncClient(transport=transport) as http:
        assert (await http.get("http://localhost/", headers=headers)).status_code == status


WILDCARD = f"""
import os, sys
from http.client import HTTPConnection
from gossipgroups.web.server import Server

def status(host, port, path, **headers):
    connection = HTTPConnection(host, port)
    connection.request("GET", "/" + path, headers={{"Host": "localhost"}} | headers)
    return connection.getresponse().status

os.environ["FORWARDED_ALLOW_IPS"] = "*"
outside, claim = sys.argv[1], {{"X-Forwarded-For": "127.0.0.1"}}
for port, wildcard in enumerate(("0.0.0.0", "[::]"), 8080):
    server = Server(f"{{wildcard}}:{{port}}")
    assert status("127.0.0.1", port, "") == status(outside, port, "live") == 200
    for path in {PRIVATE}:
        assert status(outside, port, path) == status(outside, port, path, **claim) == 403, path
    server.stop()

server = Server("0.0.0.0:8082", is_page_public=True)
assert status(outside, 8082, "") == 200
server.stop()
"""


@pytest.mark.long
def test_node_on_a_wildcard_shows_its_page_only_on_loopback_unless_it_is_public(lab):
    host = lab.host()
    subprocess.run([*host.within, "ip", "address", "add", "192.0.2.1/32", "dev", "lo"], check=True)
    command = [*host.within, sys.executable, "-c", WILDCARD, "192.0.2.1"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=LIMIT, check=False)
    assert done.returncode == 0, done.stderr
    [warning] = done.stderr.splitlines()
    assert warning.startswith("http://0.0.0.0:8082/ exposes the names")


@pytest.mark.long
@pytest.mark.parametrize(("flags", "status"), [((), 403), (("--public-page",), 200)])
def test_flag_admits_a_reverse_proxy(flags, status):
    with running("node", "--alone", "--http", "0", "--json", *flags) as node:
        reply = get(node.event("Serving")["url"] + "members", **{"X-Forwarded-For": "192.0.2.1"})
    assert reply.status_code == status
