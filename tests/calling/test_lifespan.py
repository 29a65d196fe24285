"""A `Server` in the lifespan of a plain uvicorn server, in virtual time. tests/servers has real ones."""

import asyncio
import signal

import httpx2
import pytest
import uvicorn
from sse_starlette.sse import AppStatus

from gossipgroups import InvalidValue, MemberAlreadyJoined, get_coordinator
from tests.calling.lifespan_worker import Worker
from tests.calling.world import GROUP, URL, client_of, simulated


@pytest.fixture(autouse=True)
def _restore_flag(monkeypatch):
    monkeypatch.setattr(AppStatus, "should_exit", False)


@pytest.mark.parametrize("stop", ["signal", "host", "server"])
@simulated
async def test_either_server_stops_the_other_and_the_open_call_finishes(world, stop):
    async def program(coordinator):
        worker = Worker(coordinator)
        running = asyncio.create_task(worker.run())
        async with client_of(httpx2, coordinator) as client:
            call = asyncio.create_task(client.get("/?seconds=4"))
            await asyncio.sleep(1)
            if stop == "signal":
                signal.raise_signal(signal.SIGTERM)
            else:
                getattr(worker, stop).should_exit = True
            await asyncio.sleep(1)
            assert not await coordinator.get_members(GROUP)
            assert (await call).text == "hello"
        await running
        assert worker.stages == ["started", "ended"]
        assert worker.signals == ([] if stop == "host" else [signal.SIGTERM])

    await world.call(program)


@pytest.mark.parametrize("stop", ["signal", "host"])
@simulated
async def test_worker_exits_although_an_event_stream_is_open_on_its_own_port(world, stop, monkeypatch):
    # uvicorn's command takes the handler before the application imports sse-starlette, which patches it.
    monkeypatch.setattr(uvicorn.Server, "handle_exit", AppStatus.original_handler)

    async def program(coordinator):
        worker = Worker(coordinator)
        running = asyncio.create_task(worker.run())
        await asyncio.sleep(1)
        async with httpx2.AsyncClient(verify=False) as direct, direct.stream("GET", "http://client/ticks"):
            if stop == "signal":
                signal.raise_signal(signal.SIGTERM)
            else:
                worker.host.should_exit = True
            await asyncio.wait([running], timeout=5)
            return list(worker.stages)

    assert await world.call(program) == ["started", "ended"]


@simulated
async def test_ctrl_c_that_a_supervisor_follows_with_sigterm_is_no_forced_exit(world):
    async def program(coordinator):
        signal.signal(signal.SIGINT, lambda *_: None)
        worker = Worker(coordinator)
        running = asyncio.create_task(worker.run())
        await asyncio.sleep(1)
        signal.raise_signal(signal.SIGINT)
        signal.raise_signal(signal.SIGTERM)
        await running
        return worker.stages

    assert await world.call(program) == ["started", "ended"]


@simulated
async def test_refused_join_fails_the_startup(world):
    async def program(coordinator):
        worker = Worker(coordinator, "billing")
        await worker.run()
        assert not worker.host.started
        assert isinstance(worker.stages[-1], MemberAlreadyJoined)

    world.serve("a", member_id="billing")
    await world.call(program)


@simulated
async def test_join_that_is_refused_after_the_startup_stops_the_worker(world, caplog):
    async def program():
        async with get_coordinator(URL, "client", on_ready=lambda coordinator: None) as coordinator:
            worker = Worker(coordinator, "billing")
            running = asyncio.create_task(worker.run())
            await asyncio.sleep(2)
            assert worker.host.started
            world.network.heal()
            await running
            assert isinstance(worker.stages[-1], MemberAlreadyJoined)

    world.serve("a", member_id="billing")
    world.network.partition(["client"])
    await world.network.run_asyncio("client", program)
    assert "has failed, so its worker stops" in caplog.text


@simulated
async def test_server_that_cannot_stop_its_worker_says_so(world, caplog):
    async def program(coordinator):
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        async with Worker(coordinator).server.in_lifespan() as server:
            server.should_exit = True
            await asyncio.sleep(5)

    await world.call(program)
    assert "its worker gets no more calls" in caplog.text


@simulated
async def test_port_that_is_in_use_is_an_error_with_the_fix(world):
    async def program(coordinator):
        async with Worker(coordinator, "first", port=81).server.in_lifespan():
            with pytest.raises(InvalidValue, match=r"port 81: .*in use.*pass port=0"):
                async with Worker(coordinator, "second", port=81).server.in_lifespan():
                    pass

    await world.call(program)


@simulated
async def test_server_can_run_in_one_lifespan_after_another(world):
    async def program(coordinator):
        server = Worker(coordinator).server
        async with client_of(httpx2, coordinator) as client:
            for greeting in ("first", "second"):
                async with server.in_lifespan({"greeting": greeting}):
                    assert await coordinator.get_members(GROUP) == {"client"}
                    assert (await client.get("/")).text == greeting
                assert not await coordinator.get_members(GROUP)
        with pytest.raises(InvalidValue, match="'state' must be the dict"):
            async with server.in_lifespan(server):
                pass

    await world.call(program)
