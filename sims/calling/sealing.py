"""What the seal adds to a call: the CPU time of caller and server together, and the server's memory.

One other process runs a sealed `Server` and one that admits anyone, with an application that does nothing.
As in `cost.py`, each batch of sealed calls directly follows a batch of plain ones.
"""

from __future__ import annotations

import asyncio
import os
import resource
import socket
import ssl
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager, nullcontext
from typing import Any, NamedTuple

import httpx2
import uvicorn

import gossipgroups
from gossipgroups import BlockingCoordinator, Key
from gossipgroups.calling import AsyncGroupTransport, Clients, GroupTransport, Server
from gossipgroups.simulator.tables import Cell, Table
from sims.calling.cost import Cost
from sims.processes.cluster import ROOT, WORKER_TIMEOUT, WorkerFailed

KEY_VARIABLE = "CALLING_BENCHMARK_KEY"
URL = f"gossip://{{seed}}/calling-sealing?bind=127.0.0.1:0&keys=env:{KEY_VARIABLE}"
GROUPS = ("plain", "sealed")
BODIES = {"/small": b"ok", "/large": bytes(1 << 20)}
CASES: dict[str, tuple[str, dict[str, str]]] = {
    "small call": ("/small", {}),
    "reply of 1 MiB": ("/large", {}),
    "new connection": ("/small", {"connection": "close"}),
}
CONNECTIONS = 400
"""How many are held open, to measure the memory."""

Get = Callable[[str, dict[str, str], int], None]
"""Requests a path with some headers, a number of times."""


class Usage(NamedTuple):
    """Of the servers' process."""

    cpu_seconds: float
    peak_kib: float


async def application(scope: Any, receive: Any, send: Any) -> None:
    body = BODIES[scope["path"]]
    await send(
        {"type": "http.response.start", "status": 200, "headers": [(b"content-length", b"%d" % len(body))]}
    )
    await send({"type": "http.response.body", "body": body})


async def serve() -> None:
    """Print the node's address, and then the process's usage for each line of input."""

    def report_usage() -> None:
        for _ in sys.stdin:
            peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
            print(time.process_time(), peak / 1024 if sys.platform == "darwin" else peak, flush=True)

    config = uvicorn.Config(application, port=0, http="h11", lifespan="off", log_level="warning")
    async with gossipgroups.get_coordinator(URL.format(seed=""), seeds=()) as coordinator:
        plain, sealed = (Server(config, coordinator, group) for group in GROUPS)
        plain.admit_anyone()
        async with plain.in_lifespan(), sealed.in_lifespan():
            print(coordinator.node.address, flush=True)
            await asyncio.to_thread(report_usage)


@contextmanager
def open_servers() -> Iterator[tuple[BlockingCoordinator, Callable[[], Usage]]]:
    """Yield a coordinator that sees the servers, and a function that reads their usage."""

    def read_line() -> str:
        assert process.stdout is not None
        if not (line := process.stdout.readline()):
            raise WorkerFailed(f"the servers' process exited with status {process.wait()}")
        return line.strip()

    def read_usage() -> Usage:
        print(file=process.stdin, flush=True)
        return Usage(*map(float, read_line().split()))

    os.environ[KEY_VARIABLE] = Key.generate(os.urandom).text
    command = [sys.executable, "-m", "sims.calling.sealing"]
    with (
        subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, cwd=ROOT
        ) as process,
        gossipgroups.get_coordinator(URL.format(seed=read_line())) as coordinator,
    ):
        yield coordinator, read_usage


@contextmanager
def open_in_thread(coordinator: BlockingCoordinator, group: str) -> Iterator[Get]:
    def get(path: str, headers: dict[str, str], times: int) -> None:
        for _ in range(times):
            client.get(f"http://{group}{path}", headers=headers).raise_for_status()

    with httpx2.Client(transport=GroupTransport(coordinator, group), timeout=WORKER_TIMEOUT) as client:
        yield get


@contextmanager
def open_in_asyncio(coordinator: BlockingCoordinator, group: str) -> Iterator[Get]:
    async def get(path: str, headers: dict[str, str], times: int) -> None:
        for _ in range(times):
            (await client.get(f"http://{group}{path}", headers=headers)).raise_for_status()

    client = httpx2.AsyncClient(transport=AsyncGroupTransport(coordinator, group), timeout=WORKER_TIMEOUT)
    with asyncio.Runner() as runner:
        try:
            yield lambda *arguments: runner.run(get(*arguments))
        finally:
            runner.run(client.aclose())


HOSTS = {"threads": open_in_thread, "asyncio": open_in_asyncio}


async def find_endpoint(coordinator: BlockingCoordinator, group: str) -> tuple[Any, ssl.SSLContext | None]:
    def connect(host: str, port: int, tls: ssl.SSLContext | None = None) -> Any:
        return nullcontext(((host, port), tls))

    clients: Clients[tuple[Any, ssl.SSLContext | None]] = Clients(coordinator, group, connect, OSError)
    async with clients, clients.use() as member:
        return member.client


def measure_memory(coordinator: BlockingCoordinator, read_usage: Callable[[], Usage]) -> list[float]:
    """Return the KiB for each idle connection, by group. All stay open, because the usage is a peak."""
    sizes = []
    with ExitStack() as stack:
        for group in GROUPS:
            address, tls = asyncio.run(find_endpoint(coordinator, group))
            before = read_usage().peak_kib
            for _ in range(CONNECTIONS):
                connection = socket.create_connection(address, WORKER_TIMEOUT)
                connection = stack.enter_context(connection if tls is None else tls.wrap_socket(connection))
                connection.sendall(b"GET /small HTTP/1.1\r\nhost: agents\r\n\r\n")
                connection.recv(4096)
            sizes.append((read_usage().peak_kib - before) / CONNECTIONS)
    return sizes


def measure(batches: int, batch_size: int) -> Table:
    def cpu_time_per_call(get: Get, path: str, headers: dict[str, str], times: int) -> float:
        started = read_usage().cpu_seconds + time.process_time()
        get(path, headers, times)
        return (time.process_time() + read_usage().cpu_seconds - started) / times

    rows = []
    with open_servers() as (coordinator, read_usage):
        plain_kib, sealed_kib = measure_memory(coordinator, read_usage)
        for host, open_client in HOSTS.items():
            with open_client(coordinator, "plain") as plain, open_client(coordinator, "sealed") as sealed:
                for name, (path, headers) in CASES.items():
                    cost, times = (
                        Cost([], []),
                        batch_size if name == "small call" else max(1, batch_size // 10),
                    )
                    for _ in range(1 + batches):
                        cost.plain.append(cpu_time_per_call(plain, path, headers, times))
                        cost.transport.append(cpu_time_per_call(sealed, path, headers, times))
                    del cost.plain[0], cost.transport[0]  # these include imports and the first connections
                    rows.append((host, name, *cost.cells()))
    return table(rows, plain_kib, sealed_kib)


def table(rows: Iterable[tuple[Cell, ...]], plain_kib: float, sealed_kib: float) -> Table:
    return Table(
        f"The CPU time of caller and server per call, with {ssl.OPENSSL_VERSION}",
        ("host", "call", "plain, µs", "sealed, µs", "ratio"),
        tuple(rows),
        f"An idle connection takes {sealed_kib:.0f} KiB of a sealed server's memory, "
        f"and {plain_kib:.0f} KiB of an open one's.",
    )


if __name__ == "__main__":
    asyncio.run(serve())
