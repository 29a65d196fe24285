"""The caller's CPU time per request, through a transport and with plain httpx2.

A machine's speed drifts, so each batch of requests through a transport directly follows a batch of plain
ones, and the result is the median ratio of such pairs.
"""

from __future__ import annotations

import asyncio
import json
import resource
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, closing, contextmanager
from dataclasses import dataclass
from enum import Enum
from itertools import count, islice
from statistics import median, quantiles
from typing import Any

import httpx2

import gossipgroups
from gossipgroups import BlockingCoordinator
from gossipgroups.calling import AsyncGroupTransport, GroupTransport
from gossipgroups.ownership import Owners
from gossipgroups.simulator.tables import Cell, Table
from sims.calling import responder
from sims.processes.cluster import ROOT, WORKER_TIMEOUT, WorkerFailed
from sims.processes.progress import Lines

KEY_HEADER = "x-conversation"
DESCRIPTORS = 4096
"""Enough for a port and several connections for each member. The usual limit is 1,024."""


class Requests(Enum):
    """The kind of requests. The transport caches URLs and owners, so some kinds never repeat one."""

    ALIKE = "no key"
    NEW_PATHS = "no key, new paths"
    ONE_KEY = "one key"
    NEW_KEYS = "new keys"

    @property
    def have_keys(self) -> bool:
        return self in (Requests.ONE_KEY, Requests.NEW_KEYS)


@dataclass(frozen=True, slots=True)
class Case:
    """One row of the table."""

    members: int
    requests: Requests


@dataclass(frozen=True, slots=True)
class Cost:
    """The CPU seconds per request in each batch."""

    plain: list[float]
    transport: list[float]

    def cells(self) -> tuple[Cell, ...]:
        ratios = [ours / plain for plain, ours in zip(self.plain, self.transport, strict=True)]
        low, middle, high = quantiles(ratios, method="inclusive")
        ratio = f"{middle:.2f} ({low:.2f} to {high:.2f})"
        return round(median(self.plain) * 1e6), round(median(self.transport) * 1e6), ratio


Request = tuple[str, dict[str, str]]
"""A URL and its headers."""
Send = Callable[[Sequence[Request]], None]
OpenClient = Callable[[BlockingCoordinator, Case | None], AbstractContextManager[Send]]
"""Opens a client with the transport for a case, or else a plain one."""


def _key_of(request: Any) -> str:
    return str(request.headers[KEY_HEADER])


def _transport_options(case: Case) -> dict[str, Any]:
    return {"key": _key_of} if case.requests.have_keys else {}


@contextmanager
def open_in_thread(coordinator: BlockingCoordinator, case: Case | None) -> Iterator[Send]:
    transport = None
    if case is not None:
        transport = GroupTransport(coordinator, responder.group_of(case.members), **_transport_options(case))

    def send(requests: Sequence[Request]) -> None:
        for url, headers in requests:
            client.get(url, headers=headers).raise_for_status()

    with httpx2.Client(transport=transport, trust_env=False, timeout=WORKER_TIMEOUT) as client:
        yield send


@contextmanager
def open_in_asyncio(coordinator: BlockingCoordinator, case: Case | None) -> Iterator[Send]:
    transport = None
    if case is not None:
        group = responder.group_of(case.members)
        transport = AsyncGroupTransport(coordinator, group, **_transport_options(case))
    client = httpx2.AsyncClient(transport=transport, trust_env=False, timeout=WORKER_TIMEOUT)

    async def send(requests: Sequence[Request]) -> None:
        for url, headers in requests:
            (await client.get(url, headers=headers)).raise_for_status()

    with asyncio.Runner() as runner:
        try:
            yield lambda requests: runner.run(send(requests))
        finally:
            runner.run(client.aclose())


HOSTS: dict[str, OpenClient] = {"threads": open_in_thread, "asyncio": open_in_asyncio}


def request_pairs(case: Case, ports: Sequence[int]) -> Iterator[tuple[Request, Request]]:
    """Yield each plain request with its equivalent for the transport.

    A plain request goes to the owner of its key. Without a key, all go to one server, over one connection.
    """
    port_of = {responder.member_of(port): port for port in ports[: case.members]}
    owners = Owners(port_of)
    for number in count():
        path = f"/tasks/{number}" if case.requests is Requests.NEW_PATHS else "/v1/chat/completions"
        port, headers = ports[0], {}
        if case.requests.have_keys:
            key = f"conversation-{number}" if case.requests is Requests.NEW_KEYS else "conversation"
            owner = owners.of(key)
            assert owner is not None
            port, headers = port_of[owner], {KEY_HEADER: key}
        plain_url = f"http://127.0.0.1:{port}{path}"
        group_url = f"http://{responder.group_of(case.members)}{path}"
        yield (plain_url, headers), (group_url, headers)


def _cpu_time_per_request(send: Send, requests: Sequence[Request]) -> float:
    started = time.process_time()  # of all threads, so that work on the gossip thread counts too
    send(requests)
    return (time.process_time() - started) / len(requests)


@contextmanager
def open_members(sizes: Sequence[int]) -> Iterator[tuple[BlockingCoordinator, list[int]]]:
    """Start the members in another process, and yield a coordinator that sees them, and their ports."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft < DESCRIPTORS:
        resource.setrlimit(resource.RLIMIT_NOFILE, (min(DESCRIPTORS, hard), hard))
    command = [sys.executable, "-m", responder.__name__, *map(str, sizes)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, cwd=ROOT) as process:
        assert process.stdout is not None
        line = process.stdout.readline()
        if not line:
            raise WorkerFailed(f"the members' process exited with status {process.wait()}")
        started = json.loads(line)
        url = f"gossip://{started['seed']}/{responder.CLUSTER}?bind=127.0.0.1:0"
        with gossipgroups.get_coordinator(url) as coordinator:
            for size in sizes:
                with closing(coordinator.views(responder.group_of(size), min_members=size)) as views:
                    views.get(WORKER_TIMEOUT)
            yield coordinator, started["ports"]


def measure(sizes: Sequence[int], batches: int, batch_size: int) -> dict[tuple[str, Case], Cost]:
    """Return the cost of each case in each host."""
    cases = [Case(size, requests) for size in sizes for requests in Requests]
    costs = {(host, case): Cost([], []) for host in HOSTS for case in cases}
    progress = Lines(len(costs), "cases")
    with open_members(sizes) as (coordinator, ports):
        for (host, case), cost in costs.items():
            pairs = request_pairs(case, ports)
            with HOSTS[host](coordinator, None) as send_plain, HOSTS[host](coordinator, case) as send_ours:
                for _ in range(1 + batches):
                    plain, ours = zip(*islice(pairs, batch_size), strict=True)
                    cost.plain.append(_cpu_time_per_request(send_plain, plain))
                    cost.transport.append(_cpu_time_per_request(send_ours, ours))
            del cost.plain[0], cost.transport[0]  # these include imports and the first connections
            progress.step()
    return costs


def table(costs: dict[tuple[str, Case], Cost], batches: int, batch_size: int) -> Table:
    return Table(
        f"The caller's CPU time per request with httpx2 {httpx2.__version__}",
        ("host", "members", "requests", "plain, µs", "transport, µs", "ratio"),
        tuple(
            (host, case.members, case.requests.value, *cost.cells()) for (host, case), cost in costs.items()
        ),
        f"Medians of {batches} pairs of batches, of {batch_size} requests each. Brackets have the quartiles.",
    )
