"""The CPU time of all workers behind one port for `/ready`, which asks the others, and `/live`."""

import socket
from collections.abc import Iterator
from contextlib import ExitStack, closing
from functools import partial
from http import HTTPStatus
from http.client import HTTPConnection

from sims.interfaces.baselines import LOOPBACK
from sims.interfaces.rows import Row
from sims.interfaces.services import Services
from sims.interfaces.subjects.calls import raise_descriptor_limit
from sims.interfaces.subjects.idle import start_cluster
from sims.interfaces.timing import Extent, compare, looped
from sims.processes.cluster import WORKER_TIMEOUT


def _get(connection: HTTPConnection, path: str) -> None:
    connection.request("GET", path)
    response = connection.getresponse()
    body = response.read()
    assert response.status == HTTPStatus.OK, body


def compare_probes(workers: int, connections: int, rounds: int) -> Row:
    raise_descriptor_limit()
    with ExitStack() as stack:
        _, peers = start_cluster(stack, workers)
        port = 0
        for peer in peers:
            port = peer.call(Services.serve_probes, port)
        for _ in range(connections):
            stack.enter_context(socket.create_connection((LOOPBACK, port), WORKER_TIMEOUT))
        prober = stack.enter_context(closing(HTTPConnection(LOOPBACK, port, WORKER_TIMEOUT)))
        batches = {f"`{path}`": looped(partial(_get, prober, path)) for path in ("/ready", "/live")}
        timings = compare(batches, rounds, [peer.pid for peer in peers], seconds=0.05)
    return timings.row(f"`/ready`, {workers} workers, {connections:,} connections", *batches)


def measure(extent: Extent) -> Iterator[Row]:
    for workers, connections in extent.choose([(2, 10)], [(2, 10), (2, 5000), (8, 10)], [(20, 10_000)]):
        yield compare_probes(workers, connections, extent.rounds)
