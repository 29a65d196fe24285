"""The web endpoints, beside applications that only serialise the same output."""

import json
from collections.abc import Awaitable, Callable, Iterator
from contextlib import aclosing
from typing import Any

import httpx2
import prometheus_client
from prometheus_client.parser import text_string_to_metric_families
from prometheus_client.registry import Collector

from gossipgroups import BlockingCoordinator
from gossipgroups.web import make_app
from gossipgroups.web.live import LiveState
from gossipgroups.web.source import Source
from sims.interfaces.hosts import open_in_asyncio, url_of
from sims.interfaces.peer import open_peer
from sims.interfaces.rows import Row
from sims.interfaces.services import Services
from sims.interfaces.timing import Extent, Run, awaited, compare, looped

FIXED, DUMP = "fixed values (floor)", "`json.dumps` (floor)"


class FixedMetrics(Collector):
    """Repeats the metrics of one scrape."""

    def __init__(self, text: str) -> None:
        self._families = list(text_string_to_metric_families(text))

    def collect(self) -> list[prometheus_client.Metric]:
        return self._families


def _getter(application: Any, path: str) -> Callable[[], Awaitable[httpx2.Response]]:
    transport = httpx2.ASGITransport(application)
    client = httpx2.AsyncClient(transport=transport, headers={"accept-encoding": "identity"})

    async def get() -> httpx2.Response:
        return (await client.get(f"http://localhost{path}")).raise_for_status()

    return get


def compare_endpoints(coordinator: BlockingCoordinator, run: Run, size: str, rounds: int) -> Iterator[Row]:
    application = make_app(coordinator, page=True)
    get_metrics, get_members = _getter(application, "/metrics"), _getter(application, "/members")

    async def read_outputs() -> tuple[str, object, object]:
        return (await get_metrics()).text, (await get_members()).json(), json.loads(await update_page())

    async def dump_members(scope: Any, receive: Any, send: Any) -> None:
        await send({"type": "http.response.start", "status": 200})
        await send({"type": "http.response.body", "body": json.dumps(members).encode()})

    async def update_page() -> str:
        async with aclosing(LiveState(Source(coordinator)).texts()) as texts:
            return await anext(texts)

    metrics, members, page = run(read_outputs())
    registry = prometheus_client.CollectorRegistry()
    registry.register(FixedMetrics(metrics))
    get_fixed_metrics = _getter(prometheus_client.make_asgi_app(registry), "/")
    for what, ours, baseline, theirs in (
        ("`/metrics`", get_metrics, FIXED, awaited(run, get_fixed_metrics)),
        ("`/members`", get_members, DUMP, awaited(run, _getter(dump_members, "/"))),
        ("an update of the live page", update_page, DUMP, looped(lambda: json.dumps(page))),
    ):
        timings = compare({what: awaited(run, ours), baseline: theirs}, rounds)
        yield timings.row(f"{what}, {size}", what, baseline)


def measure(extent: Extent) -> Iterator[Row]:
    for size in extent.choose([3], [10, 1000], [50, 10_000]):
        with open_peer() as peer:
            seed = peer.call(Services.start)
            peer.call(Services.host, "web", size)
            with open_in_asyncio(url_of(seed)) as (coordinator, run):
                yield from compare_endpoints(coordinator, run, f"{size:,} members", extent.rounds)
