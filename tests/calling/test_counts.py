"""`stats()["calls"]` counts each attempt once, and shows whom the process avoids."""

import anyio
import httpx2
import pytest

from gossipgroups.calling import Clients
from gossipgroups.protocol.snapshot import Snapshot
from gossipgroups.runtime.call_counts import MAX_DEPARTED, CallCounts
from tests.calling.world import GROUP, client_of, simulated


@simulated
async def test_each_attempt_has_one_outcome(world):
    async def break_off(scope, receive, send):
        await send({"type": "http.response.start", "status": 200})
        await send({"type": "http.response.body", "body": b"half", "more_body": True})

    async def program(coordinator):
        async with client_of(httpx2, coordinator, to=lambda request: request.url.query or "a") as client:
            for status in (200, 404, 500, 503):
                world.statuses["a"] = status
                await client.post("/")
            with anyio.move_on_after(1):
                await client.post("/reply/2")
            with anyio.move_on_after(1):
                await client.post("/stream/2")  # its member has answered
            with pytest.raises(httpx2.RemoteProtocolError):
                await client.post("/?b")
        async with client_of(httpx2, coordinator, 0.5, where=lambda *_: False) as client:
            with pytest.raises(httpx2.ConnectError):
                await client.post("/")
        return coordinator.stats()["calls"][GROUP]

    world.serve("a")
    world.serve("b", break_off)
    calls = await world.call(program)
    assert calls["attempts"] == {
        "a": {"succeeded": 2, "rejected": 1, "failed": 1, "outage": 1, "cancelled": 1},
        "b": {"succeeded": 0, "rejected": 0, "failed": 0, "outage": 1, "cancelled": 0},
    }
    assert calls["no_member"] == 1


@pytest.mark.parametrize("end", ["success", "leave"])
@simulated
async def test_member_is_listed_as_avoided_until_it_answers_or_leaves(world, end):
    async def program(coordinator):
        async with client_of(httpx2, coordinator, to=lambda request: "b") as client:
            for _ in range(3):
                await client.post("/")
            assert coordinator.stats()["calls"][GROUP]["avoided"] == {"b": 1}
            if end == "success":
                world.statuses.clear()
                await client.post("/")
            else:
                world.terminate("b")
                await anyio.sleep(0.5)
            assert coordinator.stats()["calls"][GROUP]["avoided"] == {}

    world.serve("a")
    world.serve("b")
    world.statuses["b"] = 503
    await world.call(program)


@simulated
async def test_connection_that_cannot_be_opened_counts_as_an_outage(world):
    def refuse(host, port):
        raise ConnectionRefusedError

    async def program(coordinator):
        async with Clients(coordinator, GROUP, refuse, ()):
            await anyio.sleep(1)
        return coordinator.stats()["calls"][GROUP]["attempts"]["a"]

    world.serve("a")
    assert (await world.call(program))["outage"] > 1


def test_counts_are_bounded_although_ids_change_and_current_members_keep_theirs():
    counts, steady = CallCounts(), [f"steady {number}" for number in range(300)]
    for number in range(1000):
        passing = f"passing {number}"
        views = {GROUP: dict.fromkeys([*steady, passing]), passing: {}}
        for member in (steady[number % 300], passing):
            counts.count_attempt(GROUP, member, "succeeded", Snapshot(views))
        counts.count_no_member(passing, Snapshot(views))
    report = counts.report()
    attempts = report[GROUP]["attempts"]
    assert len(report) <= 2 + MAX_DEPARTED
    assert len(attempts) <= 301 + MAX_DEPARTED
    assert sum(attempts[member]["succeeded"] for member in steady) == 1000
