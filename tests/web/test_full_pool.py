"""Monitoring while the application's handlers occupy all of its threads, as in a database outage."""

import json
import threading
from contextlib import aclosing, asynccontextmanager

import anyio
import httpx
import pytest

import gossipgroups as gg
from gossipgroups.web import make_app
from gossipgroups.web.live import LiveState
from gossipgroups.web.source import Source
from tests.support.waiting import LIMIT

LOOPS = {
    "trio": {"backend": "trio"},
    "asyncio": {"backend": "asyncio"},
    "uvloop": {"backend": "asyncio", "backend_options": {"use_uvloop": True}},
}


@pytest.fixture(params=LOOPS)
def loop(request):
    if request.param == "uvloop":
        pytest.importorskip("uvloop")
    return LOOPS[request.param]


@asynccontextmanager
async def full_pool():
    pool, database = anyio.to_thread.current_default_thread_limiter(), threading.Event()
    pool.total_tokens = 1
    async with anyio.create_task_group() as handlers:
        handlers.start_soon(anyio.to_thread.run_sync, database.wait)
        try:
            with anyio.fail_after(LIMIT):
                while pool.available_tokens:
                    await anyio.lowlevel.checkpoint()
                yield
        finally:
            database.set()


@pytest.mark.parametrize("path", ["/metrics", "/members"])
def test_route_answers(loop, path):
    async def main():
        transport = httpx.ASGITransport(make_app(coordinator, page=True))
        async with httpx.AsyncClient(transport=transport, base_url="http://test") as client, full_pool():
            assert (await client.get(path)).status_code == 200

    with gg.get_coordinator("gossip:///outage") as coordinator:
        anyio.run(main, **loop)


def test_live_page_gets_its_data(loop):
    async def main():
        async with full_pool(), aclosing(LiveState(Source(coordinator)).texts()) as texts:
            assert json.loads(await anext(texts))["member_id"] == "a"

    with gg.get_coordinator("gossip:///outage", "a") as coordinator:
        anyio.run(main, **loop)
