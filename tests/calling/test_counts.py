"""`stats()["calls"]` counts each attempt once, and shows whom the process avoids."""

from contextlib import AsyncExitStack, nullcontext

import anyio
import httpx2
import pytest

from gossipgroups.calling import Clients
from gossipgroups.calling.caller.connector import MAX_DELAY
from gossipgroups.protocol.snapshot import Snapshot
from gossipgroups.runtime.admin.server import _failing_calls
from gossipgroups.runtime.call_counts import MAX_DEPARTED, OUTCOMES, CallCounts
from gossipgroups.web.calls import describe_calls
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


def shown_as_faulty(coordinator):
    """Return the members that the metrics, `check` and the live page each point out."""
    handle = coordinator._handle
    [group] = describe_calls(handle.call_counts, handle.snapshot)["calls"]
    return (
        list(coordinator.stats()["calls"][GROUP]["avoided"]),
        _failing_calls(handle)[GROUP],
        {row["member_id"]: row["problem"] for row in group["members"] if row["problem"]},
    )


@pytest.mark.parametrize("end", ["connection", "leave", "close"])
@simulated
async def test_unreachable_member_is_shown_while_it_lasts_but_has_no_attempts(world, end):
    is_refusing = True

    def connect(host, port):
        if is_refusing:
            raise ConnectionRefusedError
        return nullcontext()

    async def program(coordinator):
        nonlocal is_refusing
        async with AsyncExitStack() as block:
            clients = await block.enter_async_context(Clients(coordinator, GROUP, connect, ()))
            await anyio.sleep(3)
            assert shown_as_faulty(coordinator) == (["a"], ["a"], {"a": "unreachable"})
            if end == "connection":
                is_refusing = False
            elif end == "leave":
                world.terminate("a")
            else:
                await block.aclose()
            await anyio.sleep(MAX_DELAY)
            assert shown_as_faulty(coordinator) == ([], [], {}), clients
        assert coordinator.stats()["calls"][GROUP]["attempts"] == {"a": dict.fromkeys(OUTCOMES, 0)}

    world.serve("a")
    await world.call(program)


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
