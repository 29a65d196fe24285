"""The web application's routes, tested through ASGI without HTTP sockets.

See `test_page.py` for the browser tests and `gossipgroups node --http`.
"""

import asyncio
import json
import math
import threading
import time
from collections.abc import Awaitable, Callable
from contextlib import aclosing
from itertools import count
from types import SimpleNamespace
from typing import Any

import anyio
import pytest
import trio
from fastapi import FastAPI
from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.openmetrics.parser import text_string_to_metric_families as parse_openmetrics
from prometheus_client.parser import text_string_to_metric_families as parse_text

import gossipgroups as gg
from gossipgroups.runtime.handle import NodeHandle
from gossipgroups.web import CoordinatorCollector, make_app
from gossipgroups.web.live import MAX_GROUPS, LiveState
from gossipgroups.web.source import Source
from tests.support.waiting import LIMIT
from tests.web.asgi import Reader, client_of, samples, wait_for

LOCAL = gg.Config.local()
HTML = "<script>alert(1)</script>"
Test = Callable[[Any, Any], Awaitable[None]]


@pytest.fixture(params=["trio", "asyncio"])
def run(request: pytest.FixtureRequest) -> Callable[[Test], None]:
    """Return a runner that gives a test a coordinator and its application, under trio or asyncio."""

    async def in_trio(test: Test) -> None:
        with trio.fail_after(3 * LIMIT):
            async with gg.open_coordinator("host-1", seeds=(), config=LOCAL) as coordinator:
                await test(coordinator, make_app(coordinator, page=True))

    async def in_asyncio(test: Test) -> None:
        async with (
            asyncio.timeout(3 * LIMIT),
            gg.get_coordinator("gossip:///web?bind=127.0.0.1:0", "host-1", config=LOCAL) as coordinator,
        ):
            await test(coordinator, make_app(coordinator, page=True))

    if request.param == "trio":
        return lambda test: trio.run(in_trio, test)
    return lambda test: asyncio.run(in_asyncio(test))


# Probes.


def test_running_coordinator_is_live_and_ready(run: Callable[[Test], None]) -> None:
    async def test(coordinator: Any, app: Any) -> None:
        async with client_of(app) as client:
            for path in ("/live", "/ready"):
                response = await client.get(path)
                assert (response.status_code, response.text) == (200, "running\n")

    run(test)


def test_endpoints_respond_at_the_thread_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(thread: threading.Thread) -> None:
        raise RuntimeError("can't start new thread")

    async def main() -> None:
        async with (
            gg.get_coordinator("gossip:///limit", "a") as node,
            client_of(make_app(node, page=True)) as client,
        ):
            with monkeypatch.context() as patch:
                patch.setattr(threading.Thread, "start", refuse)
                for path in ("/live", "/ready", "/members", "/metrics"):
                    assert (await client.get(path)).status_code == 200, path
                async with aclosing(LiveState(Source(node)).texts()) as texts:
                    assert json.loads(await anext(texts))["member_id"] == "a"

    asyncio.run(main())


def test_endpoints_return_503_unless_coordinator_is_running() -> None:
    async def main() -> None:
        coordinator = gg.get_coordinator("gossip:///phases", "a")
        async with client_of(make_app(coordinator, page=True)) as client:

            async def fetch_all() -> list[tuple[int, str]]:
                responses = [await client.get(path) for path in ("/live", "/ready", "/members", "/metrics")]
                return [(item.status_code, item.text.strip()) for item in responses]

            stopped = (503, "the coordinator is not running")
            assert await fetch_all() == [stopped] * 4
            async with coordinator:
                assert [status for status, _ in await fetch_all()] == [200] * 4
            assert await fetch_all() == [stopped] * 4

    asyncio.run(main())


@pytest.mark.parametrize(
    ("phase", "live", "ready"),
    [
        ("starting", 200, (503, "the coordinator has not joined the cluster yet\n")),
        ("stopping", 200, (503, "the coordinator is leaving the cluster\n")),
    ],
)
async def test_starting_or_stopping_coordinator_is_live_but_not_ready(
    phase: str, live: int, ready: tuple[int, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The phase transitions themselves are tested in `test_stats.py`."""
    coordinator = gg.get_coordinator("gossip:///phases", "a")
    monkeypatch.setattr(gg.BlockingCoordinator, "phase", phase)
    async with client_of(make_app(coordinator, page=True)) as client:
        assert (await client.get("/live")).status_code == live
        response = await client.get("/ready")
        assert (response.status_code, response.text) == ready


def test_write_methods_are_rejected(run: Callable[[Test], None]) -> None:
    async def test(coordinator: Any, app: Any) -> None:
        async with client_of(app) as client:
            for route in app.routes:
                for method in ("POST", "PUT", "PATCH", "DELETE"):
                    assert (await client.request(method, route.path)).status_code == 405, (method, route.path)

    run(test)


def test_invalid_coordinator_and_groups_are_rejected() -> None:
    with pytest.raises(gg.InvalidValue, match="must be a Coordinator"):
        make_app("gossip://")  # type: ignore[arg-type]
    with pytest.raises(gg.InvalidValue, match="list of group ids"):
        CoordinatorCollector(gg.get_coordinator("gossip://", "a"), "workers")


def test_app_can_be_mounted_in_fastapi() -> None:
    coordinator = gg.get_coordinator("gossip:///mounted", "a")
    host = FastAPI()
    host.mount("/gossip", make_app(coordinator, page=True))

    async def main() -> None:
        async with coordinator, client_of(host) as client:
            assert (await client.get("/gossip/ready")).status_code == 200
            page = await client.get("/gossip", follow_redirects=True)
            assert page.url.path == "/gossip/", "relative URLs need the trailing slash"
            assert "gossipgroups" in page.text
            assert "script-src 'sha256-" in page.headers["content-security-policy"]

    asyncio.run(main())


def test_mounted_app_follows_the_coordinator_that_a_function_returns(internal_errors, caplog):
    host = FastAPI()
    host.state.coordinator = None
    host.mount("/gossip", make_app(lambda: host.state.coordinator, page=True))

    async def main():
        async with client_of(host) as client:
            assert "not joined" in (await client.get("/gossip/ready")).text
            for name in ("first", "second"):
                async with gg.get_coordinator("gossip:///mounted", name, seeds=()) as host.state.coordinator:
                    assert (await client.get("/gossip/ready")).status_code == 200
                    assert name in (await client.get("/gossip/members")).text
                assert (await client.get("/gossip/ready")).status_code == 503
            host.state.coordinator = "gossip://"
            assert (await client.get("/gossip/ready")).status_code == 500

    asyncio.run(main())
    assert "must return a coordinator or None" in caplog.text
    with pytest.raises(gg.InvalidValue, match="is not async"):
        make_app(main)


# Members.


def test_members_endpoint_lists_groups_members_and_nodes(run: Callable[[Test], None]) -> None:
    async def test(coordinator: Any, app: Any) -> None:
        await coordinator.join_group(HTML, {"load": math.nan, "name": HTML, "raw": b"\xff"}, create=True)
        await coordinator.create_group(b"\xff")
        async with client_of(app) as client:
            response = await client.get("/members")
        found = json.loads(response.text, parse_constant=pytest.fail)
        node = {"node_id": coordinator.node.node_id.hex(), "address": str(coordinator.node.address)}
        member = {
            "group_id": HTML,
            "member_id": "host-1",
            "capabilities": {"load": "nan", "name": HTML, "raw": "ff"},
        }
        assert found == {
            "groups": [
                {
                    "group_id": HTML,
                    "members": [member | node | {"status": "alive", "busy": False, "cordoned": False}],
                },
                {"group_id": "\udcff", "members": []},
            ],
            "nodes": [
                node
                | {
                    "name": "host-1",
                    "status": "alive",
                    "incarnation": 0,
                    "key_ids": list(coordinator.node.key_ids),
                    "live": True,
                    "busy": False,
                    "cordoned": False,
                }
            ],
        }
        assert response.headers["content-type"] == "application/json"

    run(test)


# Metrics.


@pytest.mark.parametrize(
    ("accept", "parse"),
    [("", parse_text), ("application/openmetrics-text; version=1.0.0", parse_openmetrics)],
)
def test_metrics_match_stats(run: Callable[[Test], None], accept: str, parse: Any) -> None:
    async def test(coordinator: Any, app: Any) -> None:
        await coordinator.join_group(HTML, create=True)
        await coordinator.create_group('quoted "\n')
        before: dict[str, Any] = {}
        async with client_of(app) as client:
            while before != coordinator.stats():  # on a busy machine, a stall may be counted meanwhile
                before = coordinator.stats()
                response = await client.get("/metrics", headers={"accept": accept})
        found = samples(parse(response.text))
        for name, key in {
            "received_datagrams_total": "received",
            "sent_bytes_total": "sent_bytes",
            "suspicions_total": "suspicions",
            "refutations_total": "refutations",
            "stalls_total": "stalls",
            "reachable": "reachable",
        }.items():
            assert found[(name,)] == before[key]
        assert {status: found["nodes", status] for status in before["nodes"]} == before["nodes"]
        assert found["groups",] == 2
        assert found["members",] == found["group_members", HTML] == 1
        assert found["group_members", 'quoted "\n'] == 0
        times = before["convergence"]
        assert found["convergence_seconds_count",] == times["count"] > 0
        assert found["convergence_seconds_sum",] == pytest.approx(times["seconds"])
        assert found["convergence_seconds_bucket", "0.25"] == times["within"][0.25]
        assert found["late_changes_total",] == times["late"]

    run(test)


def test_group_label_cardinality_is_bounded(run: Callable[[Test], None]) -> None:
    async def test(coordinator: Any, app: Any) -> None:
        async with anyio.create_task_group() as group:
            for number in range(MAX_GROUPS + 20):
                group.start_soon(create, coordinator, f"g{number:03}")
        async with client_of(app) as client, client_of(make_app(coordinator, groups=["g119", "no"])) as other:
            first = samples(parse_text((await client.get("/metrics")).text))
            named = samples(parse_text((await other.get("/metrics")).text))
        assert first["groups",] == named["groups",] == MAX_GROUPS + 20
        labels = [key[1] for key in first if key[0] == "group_members"]
        assert labels == [f"g{number:03}" for number in range(MAX_GROUPS)]
        assert {key[1]: value for key, value in named.items() if key[0] == "group_members"} == {
            "g119": 0,
            "no": 0,
        }

    async def create(coordinator: Any, name: str) -> None:
        await coordinator.create_group(name)

    run(test)


def test_collector_works_in_application_registry() -> None:
    coordinator = gg.get_coordinator("gossip:///registry", "a")
    registry = CollectorRegistry()
    registry.register(CoordinatorCollector(coordinator))
    assert generate_latest(registry) == b"", "the coordinator has not started yet"
    with coordinator:
        assert b'gossipgroups_nodes{status="alive"} 1.0' in generate_latest(registry)


# Events.


def test_event_stream_reflects_each_change(run: Callable[[Test], None]) -> None:
    async def test(coordinator: Any, app: Any) -> None:
        reader = Reader(app)
        started_at = time.time()
        async with anyio.create_task_group() as group:
            group.start_soon(reader.run)
            await coordinator.join_group(HTML, create=True)
            await wait_for(lambda: reader.groups() == {HTML: ["host-1"]}, reader.states)
            await coordinator.leave_group(HTML)
            await wait_for(lambda: reader.groups() == {HTML: []}, reader.states)
            history = [item["text"] for item in reader.states[-1]["history"]]
            assert history == [
                "this node started",
                f"{HTML}: group created",
                f"{HTML}: host-1 joined",
                f"{HTML}: host-1 is gone (left)",
            ]
            assert all(started_at <= item["time"] <= time.time() for item in reader.states[-1]["history"][1:])
            group.cancel_scope.cancel()

    run(test)


def test_slow_client_skips_states_without_blocking_others(run: Callable[[Test], None]) -> None:
    async def test(coordinator: Any, app: Any) -> None:
        slow, quick = Reader(app), Reader(app)
        async with anyio.create_task_group() as group:
            group.start_soon(slow.run)
            group.start_soon(quick.run)
            await wait_for(lambda: slow.states, "the first state")
            slow.is_reading = False
            for number in range(3):
                await coordinator.create_group(f"g{number}")
                await wait_for(lambda last=f"g{number}": last in quick.groups(), quick.states)  # type: ignore[misc]
            assert slow.waits
            before = len(slow.states)
            slow.is_reading = True
            await wait_for(lambda: len(slow.groups()) == 3, slow.states)
            assert len(slow.states) <= before + 2, "expected only the blocked state and the latest one"
            group.cancel_scope.cancel()

    run(test)


@pytest.mark.long
def test_clients_share_one_serialised_state(
    run: Callable[[Test], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    renders = 0
    dumps = json.dumps

    def count(value: Any) -> str:
        nonlocal renders
        renders += 1
        return dumps(value)

    async def test(coordinator: Any, app: Any) -> None:
        readers = [Reader(app) for _ in range(200)]
        async with anyio.create_task_group() as group:
            for reader in readers:
                group.start_soon(reader.run)
            await wait_for(lambda: all(item.states for item in readers), "the first state")
            monkeypatch.setattr("gossipgroups.web.live.json.dumps", count)
            await coordinator.create_group("workers")
            await wait_for(lambda: all("workers" in item.groups() for item in readers), "all updated")
            monkeypatch.undo()
            group.cancel_scope.cancel()
        assert 1 <= renders < 20, "at most a few, while the change converged"

    run(test)


def test_state_size_is_bounded() -> None:
    async def main() -> None:
        with trio.fail_after(3 * LIMIT):
            async with gg.open_coordinator("host-1", seeds=(), config=LOCAL) as coordinator:
                for number in range(MAX_GROUPS + 5):
                    await coordinator.create_group(f"g{number:03}", wait=False)
                await coordinator.settle()
                reader = Reader(make_app(coordinator, page=True))
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(reader.run)
                    await wait_for(lambda: reader.states, "a state")
                    nursery.cancel_scope.cancel()
                (state,) = reader.states
                assert (state["group_count"], len(state["groups"])) == (MAX_GROUPS + 5, MAX_GROUPS)

    trio.run(main)


async def test_forked_child_reports_stopped(monkeypatch: pytest.MonkeyPatch) -> None:
    async with gg.open_coordinator("host-1", seeds=(), config=LOCAL) as coordinator:
        reader = Reader(make_app(coordinator, page=True))
        with monkeypatch.context() as patch:
            patch.setattr(NodeHandle, "is_forked", True)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(reader.run)
                await wait_for(lambda: reader.states, "a state")
                nursery.cancel_scope.cancel()
    assert reader.states == [{"phase": "stopped"}]


async def test_expensive_page_state_is_rebuilt_less_often(monkeypatch):
    clock = SimpleNamespace(now=0.0)
    one_second_each = SimpleNamespace(monotonic=lambda: clock.now, thread_time=count().__next__)
    monkeypatch.setattr("gossipgroups.web.live.time", one_second_each)
    async with gg.open_coordinator("host-1", seeds=(), config=LOCAL) as coordinator:
        state = LiveState(Source(coordinator))

        async def groups_at(seconds):
            clock.now = seconds
            async with aclosing(state.texts()) as texts:
                return json.loads(await anext(texts))["group_count"]

        assert await groups_at(0) == 0
        await coordinator.create_group("later")
        assert (await groups_at(9), await groups_at(10)) == (0, 1)
