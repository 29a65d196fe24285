"""The web application: probes, members, metrics and events, by an ASGI client without sockets.

`test_web_page.py` has the page in a browser, and the server of `gossipgroups node --http`.
"""

from __future__ import annotations

import asyncio
import json
import math
import time
from collections.abc import Awaitable, Callable
from typing import Any

import anyio
import httpx
import pytest
import trio
from fastapi import FastAPI
from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.openmetrics.parser import text_string_to_metric_families as parse_openmetrics
from prometheus_client.parser import text_string_to_metric_families as parse_text

import gossipgroups as gg
from gossipgroups.protocol.registers import NodeRegister
from gossipgroups.protocol.snapshot import Snapshot
from gossipgroups.protocol.state import State
from gossipgroups.protocol.status import Status
from gossipgroups.runtime.handle import NodeHandle
from gossipgroups.web import CoordinatorCollector, make_app
from gossipgroups.web.live import MAX_GROUPS, _nodes
from tests.support.nodes import an_address, an_id
from tests.support.waiting import LIMIT

LOCAL = gg.Config.local()
HTML = "<script>alert(1)</script>"
Test = Callable[[Any, Any], Awaitable[None]]


def client_of(app: Any) -> httpx.AsyncClient:
    return httpx.AsyncClient(transport=httpx.ASGITransport(app=app), base_url="http://test")


async def wait_for(condition: Callable[[], object], what: object = "") -> None:
    """In trio and in asyncio."""
    with anyio.move_on_after(LIMIT):
        while not condition():
            await anyio.sleep(0.005)
        return
    raise AssertionError(what)


@pytest.fixture(params=["trio", "asyncio"])
def run(request: pytest.FixtureRequest) -> Callable[[Test], None]:
    """Runs a test with a coordinator of either kind, in its own event loop, and with its application."""

    async def in_trio(test: Test) -> None:
        with trio.fail_after(3 * LIMIT):
            async with gg.open_coordinator("host-1", seeds=(), config=LOCAL) as coordinator:
                await test(coordinator, make_app(coordinator))

    async def in_asyncio(test: Test) -> None:
        async with (
            asyncio.timeout(3 * LIMIT),
            gg.get_coordinator("gossip:///web?bind=127.0.0.1:0", "host-1", config=LOCAL) as coordinator,
        ):
            await test(coordinator, make_app(coordinator))

    if request.param == "trio":
        return lambda test: trio.run(in_trio, test)
    return lambda test: asyncio.run(in_asyncio(test))


# Probes.


def test_a_coordinator_that_runs_is_live_and_ready(run: Callable[[Test], None]) -> None:
    async def test(coordinator: Any, app: Any) -> None:
        async with client_of(app) as client:
            for path in ("/live", "/ready"):
                answer = await client.get(path)
                assert (answer.status_code, answer.text) == (200, "running\n")

    run(test)


def test_probes_say_what_a_coordinator_is_doing() -> None:
    async def main() -> None:
        coordinator = gg.get_coordinator("gossip:///phases", "a")
        async with client_of(make_app(coordinator)) as client:

            async def ask() -> list[tuple[int, str]]:
                answers = [await client.get(path) for path in ("/live", "/ready", "/members", "/metrics")]
                return [(each.status_code, each.text.strip()) for each in answers]

            stopped = (503, "the coordinator does not run")
            assert await ask() == [stopped] * 4
            async with coordinator:
                assert [status for status, _ in await ask()] == [200] * 4
            assert await ask() == [stopped] * 4

    asyncio.run(main())


@pytest.mark.parametrize(
    ("phase", "live", "ready"),
    [
        ("starting", 200, (503, "the coordinator has not joined the cluster yet\n")),
        ("stopping", 200, (503, "the coordinator is leaving the cluster\n")),
    ],
)
async def test_probes_while_it_starts_and_stops(
    phase: str, live: int, ready: tuple[int, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """`test_stats.py` has when a coordinator is in which phase."""
    coordinator = gg.get_coordinator("gossip:///phases", "a")
    monkeypatch.setattr(gg.BlockingCoordinator, "phase", phase)
    async with client_of(make_app(coordinator)) as client:
        assert (await client.get("/live")).status_code == live
        answer = await client.get("/ready")
        assert (answer.status_code, answer.text) == ready


def test_nothing_can_be_written(run: Callable[[Test], None]) -> None:
    async def test(coordinator: Any, app: Any) -> None:
        async with client_of(app) as client:
            for route in app.routes:
                for method in ("POST", "PUT", "PATCH", "DELETE"):
                    assert (await client.request(method, route.path)).status_code == 405, (method, route.path)

    run(test)


def test_only_a_coordinator_is_shown() -> None:
    with pytest.raises(gg.InvalidValue, match="must be a Coordinator"):
        make_app("gossip://")  # type: ignore[arg-type]
    with pytest.raises(gg.InvalidValue, match="list of group ids"):
        CoordinatorCollector(gg.get_coordinator("gossip://", "a"), "workers")


def test_fastapi_mounts_it_under_a_path() -> None:
    coordinator = gg.get_coordinator("gossip:///mounted", "a")
    program = FastAPI()
    program.mount("/gossip", make_app(coordinator))

    async def main() -> None:
        async with coordinator, client_of(program) as client:
            assert (await client.get("/gossip/ready")).status_code == 200
            page = await client.get("/gossip", follow_redirects=True)
            assert page.url.path == "/gossip/", "so that the page finds its events beside it"
            assert "gossipgroups" in page.text
            assert "script-src 'sha256-" in page.headers["content-security-policy"]

    asyncio.run(main())


# Members.


def test_members_has_groups_members_and_nodes(run: Callable[[Test], None]) -> None:
    async def test(coordinator: Any, app: Any) -> None:
        await coordinator.join_group(HTML, {"load": math.nan, "name": HTML, "raw": b"\xff"}, create=True)
        await coordinator.create_group(b"\xff")
        async with client_of(app) as client:
            answer = await client.get("/members")
        found = json.loads(answer.text, parse_constant=pytest.fail)
        node = {"node_id": coordinator.node.node_id.hex(), "address": str(coordinator.node.address)}
        member = {
            "group_id": HTML,
            "member_id": "host-1",
            "capabilities": {"load": "nan", "name": HTML, "raw": "ff"},
        }
        assert found == {
            "groups": [
                {"group_id": HTML, "members": [member | node | {"status": "alive"}]},
                {"group_id": "\udcff", "members": []},
            ],
            "nodes": [
                node | {"name": "host-1", "status": "alive", "incarnation": 0, "key_ids": [], "live": True}
            ],
        }
        assert answer.headers["content-type"] == "application/json"

    run(test)


# Metrics.


def samples(families: Any) -> dict[tuple[str, ...], float]:
    """The value of each time series, by its name and labels."""
    found: dict[tuple[str, ...], float] = {}
    for family in families:
        for sample in family.samples:
            key = (sample.name.removeprefix("gossipgroups_"), *sample.labels.values())
            assert key not in found, "Prometheus drops what comes twice"
            found[key] = sample.value
    return found


@pytest.mark.parametrize(
    ("accept", "parse"),
    [("", parse_text), ("application/openmetrics-text; version=1.0.0", parse_openmetrics)],
)
def test_metrics_have_the_figures_of_stats(run: Callable[[Test], None], accept: str, parse: Any) -> None:
    async def test(coordinator: Any, app: Any) -> None:
        await coordinator.join_group(HTML, create=True)
        await coordinator.create_group('quoted "\n')
        before: dict[str, Any] = {}
        async with client_of(app) as client:
            while before != coordinator.stats():  # on a busy machine, a stall may be counted meanwhile
                before = coordinator.stats()
                answer = await client.get("/metrics", headers={"accept": accept})
        found = samples(parse(answer.text))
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


def test_labels_are_bounded(run: Callable[[Test], None]) -> None:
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


def test_a_registry_of_the_program_can_have_them_too() -> None:
    coordinator = gg.get_coordinator("gossip:///registry", "a")
    registry = CollectorRegistry()
    registry.register(CoordinatorCollector(coordinator))
    assert generate_latest(registry) == b"", "it does not run yet"
    with coordinator:
        assert b'gossipgroups_nodes{status="alive"} 1.0' in generate_latest(registry)


# Events.


class Reader:
    """Reads the events of an application as a server does for a browser. It may be slow."""

    def __init__(self, app: Any) -> None:
        self._app = app
        self.states: list[dict[str, Any]] = []
        self.is_reading = True
        self.waits = False
        """Whether the server waits until the reader takes more."""

    async def run(self) -> None:
        scope = {"type": "http", "method": "GET", "path": "/events", "headers": [], "query_string": b""}
        await self._app(scope, anyio.sleep_forever, self._send)

    async def _send(self, message: dict[str, Any]) -> None:
        while not self.is_reading:
            self.waits = True
            await anyio.sleep(0.005)
        for line in message.get("body", b"").decode().splitlines():
            if line.startswith("data: {"):
                self.states.append(json.loads(line.removeprefix("data: ")))

    def groups(self) -> dict[str, list[str]]:
        """The groups and members that it was told last."""
        groups = self.states[-1]["groups"] if self.states else []
        return {each["group_id"]: [member["member_id"] for member in each["members"]] for each in groups}


def test_events_have_each_change(run: Callable[[Test], None]) -> None:
    async def test(coordinator: Any, app: Any) -> None:
        reader = Reader(app)
        async with anyio.create_task_group() as group:
            group.start_soon(reader.run)
            await coordinator.join_group(HTML, create=True)
            await wait_for(lambda: reader.groups() == {HTML: ["host-1"]}, reader.states)
            await coordinator.leave_group(HTML)
            await wait_for(lambda: reader.groups() == {HTML: []}, reader.states)
            history = [each["text"] for each in reader.states[-1]["history"]]
            assert history == [
                f"{HTML}: group created",
                f"{HTML}: host-1 joined",
                f"{HTML}: host-1 is gone (left)",
            ]
            assert all(abs(each["time"] - time.time()) < LIMIT for each in reader.states[-1]["history"])
            group.cancel_scope.cancel()

    run(test)


def test_a_slow_reader_holds_nobody_up_and_gets_the_last_state(run: Callable[[Test], None]) -> None:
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
            assert len(slow.states) <= before + 2, "the one that waited, and the last"
            group.cancel_scope.cancel()

    run(test)


def test_many_readers_share_one_text(run: Callable[[Test], None], monkeypatch: pytest.MonkeyPatch) -> None:
    made = 0
    dumps = json.dumps

    def count(value: Any) -> str:
        nonlocal made
        made += 1
        return dumps(value)

    async def test(coordinator: Any, app: Any) -> None:
        readers = [Reader(app) for _ in range(200)]
        async with anyio.create_task_group() as group:
            for reader in readers:
                group.start_soon(reader.run)
            await wait_for(lambda: all(each.states for each in readers), "the first state")
            monkeypatch.setattr("gossipgroups.web.live.json.dumps", count)
            await coordinator.create_group("workers")
            await wait_for(lambda: all("workers" in each.groups() for each in readers), "all know it")
            monkeypatch.undo()
            group.cancel_scope.cancel()
        assert 1 <= made < 20, "at most a few, while the change converged"

    run(test)


def test_the_state_has_a_bounded_size() -> None:
    async def main() -> None:
        with trio.fail_after(3 * LIMIT):
            async with gg.open_coordinator("host-1", seeds=(), config=LOCAL) as coordinator:
                for number in range(MAX_GROUPS + 5):
                    await coordinator.create_group(f"g{number:03}", wait=False)
                await coordinator.settle()
                reader = Reader(make_app(coordinator))
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(reader.run)
                    await wait_for(lambda: reader.states, "a state")
                    nursery.cancel_scope.cancel()
                (state,) = reader.states
                assert (state["group_count"], len(state["groups"])) == (MAX_GROUPS + 5, MAX_GROUPS)

    trio.run(main)


def test_a_restarted_process_is_not_shown_as_dead() -> None:
    state = State(an_id(1), 100.0)
    for number, (name, status) in enumerate(
        [
            ("here", Status.ALIVE),
            ("lost", Status.DEAD),
            ("back", Status.DEAD),
            ("back", Status.SUSPECT),
            ("left", Status.LEFT),
        ]
    ):
        state.merge(NodeRegister(an_id(number), 0, status, an_address(number), name), 0.0)
    found = _nodes(Snapshot().next(state, 0))
    assert found["counts"] == {"alive": 1, "suspect": 1, "dead": 1}
    assert [each["name"] for each in found["nodes"]] == ["lost", "back", "here"]
    assert [each["name"] for each in found["gone"]] == ["back", "left"]


async def test_a_forked_child_has_nothing_to_show(monkeypatch: pytest.MonkeyPatch) -> None:
    async with gg.open_coordinator("host-1", seeds=(), config=LOCAL) as coordinator:
        reader = Reader(make_app(coordinator))
        with monkeypatch.context() as patch:
            patch.setattr(NodeHandle, "is_forked", True)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(reader.run)
                await wait_for(lambda: reader.states, "a state")
                nursery.cancel_scope.cancel()
    assert reader.states == [{"phase": "stopped"}]
