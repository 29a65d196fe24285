"""What `Server` adds to uvicorn, and what its seal adds to a call. The application does nothing."""

import asyncio
import socket
import ssl
from collections.abc import Iterator
from contextlib import ExitStack, closing, nullcontext
from itertools import product, repeat
from typing import Any

from gossipgroups import BlockingCoordinator, get_coordinator
from gossipgroups.calling import Clients
from sims.interfaces.baselines import LOOPBACK
from sims.interfaces.hosts import url_of
from sims.interfaces.peer import Peer, open_peer
from sims.interfaces.rows import BYTES, CPU, Row
from sims.interfaces.services import BODIES, Services
from sims.interfaces.subjects.calls import HOSTS, Route, raise_descriptor_limit
from sims.interfaces.timing import Extent, compare, cpu_time_of
from sims.processes.cluster import WORKER_TIMEOUT

SEALED, PLAIN = "sealed", "plain"
"""The groups. The second has a `Server` that admits anyone."""
CASES: dict[str, tuple[str, dict[str, str]]] = {
    "a small call": ("/small", {}),
    "a reply of 1 MiB": ("/large", {}),
    "a new connection": ("/small", {"connection": "close"}),
}
REQUESTS_PER_ROUND = 200

Endpoint = tuple[tuple[str, int], ssl.SSLContext | None]


def _request(connection: socket.socket) -> None:
    connection.sendall(b"GET /small HTTP/1.1\r\nhost: agents\r\n\r\n")
    reply = b""
    while not reply.endswith(BODIES["/small"]):
        data = connection.recv(4096)
        if not data:
            raise ConnectionError(f"the server closed its connection after {reply!r}")
        reply += data


async def _find_endpoint(coordinator: BlockingCoordinator, group: str) -> Endpoint:
    def connect(host: str, port: int, tls: ssl.SSLContext | None = None) -> Any:
        return nullcontext(((host, port), tls))

    clients: Clients[Endpoint] = Clients(coordinator, group, connect, OSError)
    async with clients, clients.use() as member:
        return member.client


def _open_idle_connections(stack: ExitStack, server: Peer, endpoint: Endpoint, count: int) -> float:
    """Return the bytes that each connection takes in the server."""
    address, tls = endpoint
    before = server.call(Services.read_resident_bytes)
    for _ in range(count):
        connection = socket.create_connection(address, WORKER_TIMEOUT)
        _request(stack.enter_context(connection if tls is None else tls.wrap_socket(connection)))
    return (server.call(Services.read_resident_bytes) - before) / count


def _compare_with_uvicorn(ours: tuple[Peer, int], theirs: tuple[Peer, int], rounds: int) -> Row:
    """Only the server's CPU time counts."""
    samples: dict[tuple[Peer, int], list[float]] = {ours: [], theirs: []}
    for _, (server, port) in product(range(rounds), samples):
        with socket.create_connection((LOOPBACK, port), WORKER_TIMEOUT) as connection:
            _request(connection)
            used = cpu_time_of([server.pid])
            for _ in range(REQUESTS_PER_ROUND):
                _request(connection)
            samples[server, port].append((cpu_time_of([server.pid]) - used) / REQUESTS_PER_ROUND)
    return Row("a request, in a plain `Server`", CPU, samples[ours], "uvicorn", samples[theirs])


def measure(extent: Extent) -> Iterator[Row]:
    """The calls count the CPU time of caller and server together. The idle connections stay open."""
    raise_descriptor_limit()
    connections = extent.choose(200, 400, 2000)
    with ExitStack() as stack:
        servers = {group: stack.enter_context(open_peer()) for group in (SEALED, PLAIN)}
        seed = servers[SEALED].call(Services.start)
        servers[PLAIN].call(Services.start, seed)
        coordinator = stack.enter_context(get_coordinator(url_of(seed)))
        ports, memory = {}, {}
        for group, server in servers.items():
            ports[group] = server.call(Services.serve_http, group, is_sealed=group == SEALED)
            with closing(coordinator.views(group, min_members=1)) as views:
                views.get(WORKER_TIMEOUT)
            endpoint = asyncio.run(_find_endpoint(coordinator, group))
            assert (endpoint[1] is not None) == (group == SEALED)
            memory[group] = [_open_idle_connections(stack, server, endpoint, connections)]

        pids = [server.pid for server in servers.values()]
        for (host, open_client), (name, (path, headers)) in product(HOSTS.items(), CASES.items()):
            with ExitStack() as clients:
                batches = {}
                for group in servers:
                    requests = repeat((f"http://{group}{path}", headers))
                    batches[group] = clients.enter_context(
                        open_client(requests, Route(coordinator, group, {}))
                    )
                timings = compare(batches, 3 * extent.rounds, pids)
            yield timings.row(f"sealed, {host}, {name}", SEALED, PLAIN)
        yield Row("sealed, an idle connection", BYTES, memory[SEALED], PLAIN, memory[PLAIN])

        uvicorn = stack.enter_context(open_peer())
        port = uvicorn.call(Services.serve_http, None)
        yield _compare_with_uvicorn((servers[PLAIN], ports[PLAIN]), (uvicorn, port), extent.rounds)
