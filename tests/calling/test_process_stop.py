"""A server's part in the stop of its process, beside jobs and other servers."""

import asyncio
import signal
from contextlib import asynccontextmanager, suppress

import httpx2
import pytest
import trio
import uvicorn
from starlette.applications import Starlette

import gossipgroups as gg
from gossipgroups.api.base import latest_handle_of
from gossipgroups.calling import Server, advertised, member_lifespan
from gossipgroups.calling.rules.choice import DRAINING, SEALED_PORT
from tests.calling.world import GROUP, URL, client_of, config_of, reply, simulated


def noting_job(events, name="job"):
    async def job(*shard):
        events.append(f"{name} runs")
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(0.5)
            events.append(f"{name} ended")

    return job


async def get(coordinator, path="/", **options):
    async with client_of(httpx2, coordinator, timeout=30, **options) as http:
        return (await http.get(path)).text


@pytest.mark.parametrize("handler", [None, print])
@simulated
async def test_job_of_the_servers_group_outlasts_the_calls(world, handler):
    async def app(scope, receive, send):
        await asyncio.sleep(15)
        events.append("replied")
        await reply(send, "whole")

    async def program(coordinator):
        if handler:
            signal.signal(signal.SIGTERM, handler)
        call = asyncio.create_task(gg.run_in_one(coordinator, GROUP, noting_job(events)))
        await Server(config_of(app), coordinator, GROUP).serve()
        events.append("served")
        call.cancel()
        await asyncio.wait([call])

    async def caller(coordinator):
        open_call = asyncio.create_task(get(coordinator))
        await asyncio.sleep(5)
        began = trio.current_time()
        with pytest.raises(httpx2.ConnectError, match="'a' of group 'agents' has gone"):
            await get(coordinator, to=lambda _: "a")
        assert trio.current_time() - began < 1
        return await open_call

    events = []
    world.start("a", program)
    world.later(3, world.terminate, "a")
    assert await world.call(caller) == "whole"
    await trio.sleep(3)
    assert events == [
        "job runs",
        "replied",
        *(["served", "job ended"] if handler else ["job ended", "served"]),
    ]


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
@pytest.mark.parametrize(("has_job", "seconds"), [(True, 2), (False, 11)])
@simulated
async def test_gather_ends_with_its_job_or_else_after_the_drain_timeout(world, number, has_job, seconds):
    async def program(coordinator):
        other = gg.run_in_one(coordinator, GROUP, noting_job([])) if has_job else asyncio.Event().wait()
        asyncio.get_running_loop().call_later(5, signal.raise_signal, number)
        await asyncio.gather(Server(config_of(print), coordinator, GROUP).serve(), other)

    world.start("a", program)
    await trio.sleep(30)
    assert world.exits["a"] == pytest.approx(5 + seconds, abs=1)


@pytest.mark.parametrize(("first", "result"), [(signal.SIGTERM, "went on"), (signal.SIGINT, None)])
@simulated
async def test_program_goes_on_after_its_block_unless_sigterm_follows_ctrl_c(world, first, result):
    async def main():
        async with gg.get_coordinator(URL, "a") as coordinator:
            asyncio.get_running_loop().call_later(1, signal.raise_signal, first)
            await Server(config_of(print), coordinator, GROUP).serve()
        signal.raise_signal(signal.SIGTERM)
        await asyncio.sleep(60)
        return "went on"

    assert await world.network.run_asyncio("a", main) == result


@simulated
async def test_coordinator_of_a_fixture_outlasts_a_test_that_signals_its_server(world):
    async def program(fixture):
        async with gg.get_coordinator("gossip:///test", "tested") as coordinator:
            asyncio.get_running_loop().call_later(1, signal.raise_signal, signal.SIGTERM)
            await Server(config_of(print), coordinator, GROUP).serve()
        await asyncio.sleep(60)
        await fixture.join_group("workers", create=True)
        events = []
        with suppress(TimeoutError):
            await asyncio.wait_for(gg.run_shards(fixture, "workers", 1, noting_job(events)), 30)
        return events

    assert await world.run(program, "a") == ["job runs", "job ended"]


@simulated
async def test_request_may_stop_the_coordinator_and_await_its_job_during_the_stop(world):
    async def program(coordinator):
        async def app(scope, receive, send):
            await asyncio.sleep(5)
            await other.__aexit__()
            await asyncio.wait([call])
            await reply(send, "whole")

        other = await gg.get_coordinator("gossip:///other", "other").__aenter__()
        call = asyncio.create_task(gg.run_in_one(other, "g", asyncio.Event().wait))
        await Server(config_of(app), coordinator, GROUP).serve()

    world.start("a", program)
    world.later(2, world.terminate, "a")
    assert await world.call(get) == "whole"


@pytest.mark.parametrize("handler", [None, print])
@simulated
async def test_stopping_process_starts_only_the_job_that_its_request_waits_for(world, handler):
    """The owner of all three jobs crashes during the request."""

    def calls(coordinator, name):
        return (
            gg.run_in_one(coordinator, GROUP, noting_job(events, f"single on {name}"), key="single"),
            gg.run_shards(coordinator, "workers", 1, noting_job(events, f"shard on {name}"), key="shard"),
        )

    async def owner(coordinator):
        await coordinator.join_group(GROUP, create=True)
        await coordinator.join_group("workers", create=True)
        report = gg.run_in_one(coordinator, GROUP, asyncio.Event().wait, key="report")
        await asyncio.gather(report, *calls(coordinator, "b"))

    async def program(coordinator):
        async def app(scope, receive, send):
            report = await gg.run_in_one(
                coordinator, GROUP, lambda: asyncio.sleep(5, "written"), key="report"
            )
            await reply(send, report)

        if handler:
            signal.signal(signal.SIGTERM, handler)
        await coordinator.join_group("workers")
        tasks = list(map(asyncio.create_task, calls(coordinator, "a")))
        await Server(config_of(app), coordinator, GROUP).serve()
        for task in tasks:
            task.cancel()

    events = []
    world.start("b", owner)
    await trio.sleep(5)
    world.start("a", program)
    world.later(0.5, world.terminate, "a")
    world.later(3, world.network.crash, "b")
    assert await world.call(get) == "written"
    assert not [event for event in events if "on a" in event]


@simulated
async def test_calls_of_a_stopping_process_share_one_short_wait_for_a_missing_member(world):
    async def program(coordinator):
        async def app(scope, receive, send):
            async with client_of(httpx2, coordinator, timeout=30, to=lambda _: lambda *_: False) as http:
                for _ in range(3):
                    with suppress(httpx2.ConnectError):
                        await http.get("/")
            await reply(send, str(trio.current_time()))

        await Server(config_of(app), coordinator, GROUP).serve()

    world.start("a", program)
    signalled = trio.current_time() + 3
    world.later(2, world.terminate, "a")
    assert float(await world.call(get)) - signalled == pytest.approx(5, abs=0.2)


@simulated
async def test_advertised_member_gets_no_new_calls_during_the_cleanup_of_jobs(world):
    async def job():
        try:
            await asyncio.Event().wait()
        finally:
            await coordinators[0].update_capabilities(GROUP, {"load": 1})
            await asyncio.sleep(8)

    async def program(coordinator):
        coordinators.append(coordinator)
        async with advertised(coordinator, GROUP, {SEALED_PORT: 80}):
            await gg.run_in_one(coordinator, GROUP, job)

    async def caller(coordinator):
        before = await coordinator.get_member_capabilities(GROUP, "a")
        await asyncio.sleep(6)
        return before, await coordinator.get_member_capabilities(GROUP, "a")

    coordinators = []
    world.start("a", program)
    world.later(3, world.terminate, "a")
    assert await world.call(caller) == ({SEALED_PORT: 80}, {SEALED_PORT: 80, "load": 1, DRAINING: True})


@simulated
async def test_server_raises_if_its_coordinator_stays_crashed(world):
    async def program(coordinator):
        asyncio.get_running_loop().call_later(2, latest_handle_of(coordinator).fail, KeyError("bug"))
        with pytest.raises(gg.CoordinatorClosed, match="crashed"):
            await Server(config_of(print), coordinator, GROUP).serve()

    began = trio.current_time()
    await world.run(program, "a")
    assert trio.current_time() - began == pytest.approx(13, abs=1)


def serve_as_uvicorn(world, create_app):
    """Run a worker on "a", and return a scope whose cancellation is SIGTERM."""

    async def run():
        with scope:
            await world.network.run_asyncio("a", lambda: uvicorn.Server(config()).serve())

    def config():
        return config_of(create_app(), port=8000, lifespan="on")

    scope = trio.CancelScope()
    world._nursery.start_soon(run)
    return scope


@pytest.mark.parametrize("seconds", [0, 0.001, 3])
@simulated
async def test_worker_of_member_lifespan_recovers_from_an_error_in_on_ready(world, seconds):
    async def work(coordinator):
        events.append("ready")
        await asyncio.sleep(seconds)
        if events.count("ready") < 6:  # the last pause exceeds `drain_timeout`
            raise ConnectionError("the database is restarting")
        await gg.run_in_one(coordinator, GROUP, noting_job(events))

    def create_app():
        return Starlette(lifespan=member_lifespan(gg.get_coordinator(URL, "a", on_ready=work), GROUP))

    events = []
    process = serve_as_uvicorn(world, create_app)
    await trio.sleep(60)
    assert await world.call(get) == "Not Found"
    process.cancel()
    await trio.sleep(5)
    assert events == ["ready"] * 6 + ["job runs", "job ended"]


@simulated
async def test_job_of_on_ready_ends_before_what_the_lifespan_has_opened(world):
    @asynccontextmanager
    async def lifespan(app):
        coordinator = gg.get_coordinator(
            URL, "a", on_ready=lambda it: gg.run_in_one(it, GROUP, noting_job(events))
        )
        async with coordinator:
            async with Server(config_of(app), coordinator, GROUP).in_lifespan():
                yield
            events.append("closed")

    events = []
    process = serve_as_uvicorn(world, lambda: Starlette(lifespan=lifespan))
    await trio.sleep(5)
    process.cancel()
    await trio.sleep(5)
    assert events == ["job runs", "job ended", "closed"]
