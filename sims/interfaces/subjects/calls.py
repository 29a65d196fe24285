"""The caller's CPU time per request, through a transport and with plain httpx2, against instant servers."""

import asyncio
import resource
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from itertools import count, cycle, islice
from typing import Any, NamedTuple

import httpx2

from gossipgroups import BlockingCoordinator, get_coordinator, owner
from gossipgroups.calling import AsyncGroupTransport, GroupTransport
from sims.interfaces.hosts import url_of
from sims.interfaces.peer import open_peer
from sims.interfaces.rows import Row
from sims.interfaces.services import Services
from sims.interfaces.timing import Batch, Extent, compare
from sims.processes.cluster import WORKER_TIMEOUT

KEY_HEADER = "x-conversation"
PLAIN = "plain httpx2"
PLAIN_REQUESTS = 1000
"""These are prepared and then repeated, so that the baseline does not pay for the choice of an owner."""
WARM_UP_REQUESTS = 20
DESCRIPTORS = 8192
"""Enough for a port and several connections for each member. The usual limit is 1,024."""

Request = tuple[str, dict[str, str]]
"""A URL and its headers."""


class Route(NamedTuple):
    """The arguments of a transport."""

    coordinator: BlockingCoordinator
    group: str
    options: Mapping[str, Any]


class Case(NamedTuple):
    """A kind of requests. The transport caches URLs and owners, so some kinds never repeat one."""

    options: Mapping[str, Any]
    path: str = "/v1/chat/completions"
    key: str | None = None


def _key_of(request: Any) -> str:
    return str(request.headers[KEY_HEADER])


def _has_port(member: str, capabilities: Any) -> bool:
    return "port" in capabilities


CASES = {
    "no key": Case({}),
    "new paths": Case({}, path="/tasks/{}"),
    "one key": Case({"key": _key_of}, key="conversation"),
    "new keys": Case({"key": _key_of}, key="conversation-{}"),
    "a filter for each call": Case({"to": lambda request: _has_port}),
}


def group_requests(case: Case, group: str) -> Iterator[Request]:
    for number in count():
        headers = {} if case.key is None else {KEY_HEADER: case.key.format(number)}
        yield f"http://{group}{case.path.format(number)}", headers


def plain_requests(case: Case, ports: Mapping[str, int]) -> list[Request]:
    """A plain request goes to the owner of its key. Without a key, all go to one server."""
    requests = []
    for url, headers in islice(group_requests(case, "{}"), PLAIN_REQUESTS):
        member = owner(ports, headers.get(KEY_HEADER, "any"))
        assert member is not None
        requests.append((url.format(f"127.0.0.1:{ports[member]}"), headers))
    return requests


@contextmanager
def open_in_thread(requests: Iterator[Request], route: Route | None = None) -> Iterator[Batch]:
    def send(count: int) -> None:
        for url, headers in islice(requests, count):
            client.get(url, headers=headers).raise_for_status()

    transport = None if route is None else GroupTransport(route.coordinator, route.group, **route.options)
    with httpx2.Client(transport=transport, trust_env=False, timeout=WORKER_TIMEOUT) as client:
        yield send


@contextmanager
def open_in_asyncio(requests: Iterator[Request], route: Route | None = None) -> Iterator[Batch]:
    async def send(count: int) -> None:
        for url, headers in islice(requests, count):
            (await client.get(url, headers=headers)).raise_for_status()

    transport = (
        None if route is None else AsyncGroupTransport(route.coordinator, route.group, **route.options)
    )
    client = httpx2.AsyncClient(transport=transport, trust_env=False, timeout=WORKER_TIMEOUT)
    with asyncio.Runner() as runner:
        try:
            yield lambda count: runner.run(send(count))
        finally:
            runner.run(client.aclose())


HOSTS: dict[str, Callable[[Iterator[Request], Route | None], AbstractContextManager[Batch]]] = {
    "threads": open_in_thread,
    "asyncio": open_in_asyncio,
}


def raise_descriptor_limit() -> None:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft < DESCRIPTORS:
        resource.setrlimit(resource.RLIMIT_NOFILE, (min(DESCRIPTORS, hard), hard))


def measure(extent: Extent) -> Iterator[Row]:
    raise_descriptor_limit()
    for size in extent.choose([3], [4, 300], [50, 1000]):
        with open_peer() as peer:
            seed = peer.call(Services.start)
            ports = peer.call(Services.host_responders, "agents", size)
            with get_coordinator(url_of(seed)) as coordinator:
                for name, case in CASES.items():
                    direct = plain_requests(case, ports)
                    route = Route(coordinator, "agents", case.options)
                    for host, open_client in HOSTS.items():
                        with (
                            open_client(group_requests(case, "agents"), route) as ours,
                            open_client(cycle(direct), None) as plain,
                        ):
                            ours(WARM_UP_REQUESTS)
                            plain(WARM_UP_REQUESTS)
                            timings = compare({host: ours, PLAIN: plain}, 3 * extent.rounds)
                        yield timings.row(f"{host}, {size:,} members, {name}", host, PLAIN)
