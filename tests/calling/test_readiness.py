"""What `/ready` tells a load balancer while servers stop, in virtual time."""

import asyncio
import signal
from contextlib import asynccontextmanager
from itertools import groupby

import httpx2
import pytest
from sse_starlette.sse import AppStatus

from gossipgroups.calling import Server
from tests.calling.lifespan_worker import Worker
from tests.calling.readiness import READY, probe
from tests.calling.world import GROUP, client_of, config_of, reply, simulated

STOPPING = f"503 the server of group {GROUP!r} is stopping"
SIGNALLED = f"503 a signal has stopped the server of group {GROUP!r}"


@pytest.fixture(autouse=True)
def _restore_flag(monkeypatch):
    monkeypatch.setattr(AppStatus, "should_exit", False)


@asynccontextmanager
async def changes_of_readiness(coordinator):
    """Yield a list, which gets the successive answers of `/ready` at the end of the block."""
    answers, changes = [], []

    async def poll():
        while True:
            answers.append(await probe(coordinator))
            await asyncio.sleep(0.09)  # shorter than uvicorn's tick, after which a host closes its port

    polling = asyncio.create_task(poll())
    await asyncio.sleep(0.5)
    yield changes
    await asyncio.sleep(0.5)
    polling.cancel()
    changes.extend(answer for answer, _ in groupby(answers))


async def start(coordinator, group=GROUP, **config):
    server = Server(config_of(lambda scope, receive, send: reply(send, ""), **config), coordinator, group)
    serving = asyncio.create_task(server.serve())
    await asyncio.sleep(1)
    return server, serving


@simulated
async def test_signal_fails_readiness_at_once_and_until_a_server_starts_again(world):
    async def program(coordinator):
        server, serving = await start(coordinator)
        server.finish_conversations(lambda: False, timeout=2)
        async with changes_of_readiness(coordinator) as changes:
            signal.raise_signal(signal.SIGTERM)
            assert await probe(coordinator) == STOPPING
            assert await probe(coordinator, "/live") == READY
            await serving
        assert changes == [READY, STOPPING, SIGNALLED]
        await start(coordinator, "others")
        assert await probe(coordinator) == READY

    await world.call(program)


@pytest.mark.parametrize("stop", ["should_exit", "cancellation", "limit_max_requests"])
@simulated
async def test_program_that_stops_one_server_and_runs_on_becomes_ready_again(world, stop):
    async def program(coordinator):
        await start(coordinator, "others")
        server, serving = await start(coordinator, limit_max_requests=1)
        async with changes_of_readiness(coordinator) as changes, client_of(httpx2, coordinator) as client:
            if stop == "should_exit":
                server.should_exit = True
            elif stop == "cancellation":
                serving.cancel()
            else:
                await client.get("/")
            await asyncio.wait([serving])
        assert changes == [READY, STOPPING, READY]

    await world.call(program)


@pytest.mark.parametrize("stop", ["signal", "server"])
@simulated
async def test_worker_is_never_ready_again_before_its_own_port_closes(world, stop):
    async def program(coordinator):
        worker = Worker(coordinator)
        running = asyncio.create_task(worker.run())
        await asyncio.sleep(1)
        if stop == "signal":
            signal.raise_signal(signal.SIGTERM)
        else:
            worker.server.should_exit = True
        answers = set()
        while worker.host.servers[0].is_serving():
            answers.add(await probe(coordinator))
            # The host closes its port within a tick of the server's end.
            await asyncio.sleep(0.002 if worker.host.should_exit else 0.02)
        await running
        assert answers == {STOPPING}

    await world.call(program)


@simulated
async def test_program_that_ends_a_lifespan_block_and_runs_on_becomes_ready_again(world):
    async def program(coordinator):
        async with changes_of_readiness(coordinator) as changes, Worker(coordinator).server.in_lifespan():
            pass
        assert changes == [READY, STOPPING, READY]

    await world.call(program)


def idle_config():
    return config_of(lambda scope, receive, send: reply(send, ""))


@simulated
async def test_program_that_calls_the_steps_of_serve_itself_becomes_ready_again(world):
    async def program(coordinator):
        server = Server(idle_config(), coordinator, GROUP)
        server.config.load()
        server.lifespan = server.config.lifespan_class(server.config)
        async with changes_of_readiness(coordinator) as changes:
            await server.startup()
            asyncio.get_running_loop().call_later(1, setattr, server, "should_exit", True)
            await server.main_loop()
            await server.shutdown()
        assert changes == [READY, STOPPING, READY]

    await world.call(program)


@simulated
async def test_subclass_that_resumes_its_main_loop_becomes_ready_again(world):
    class Resuming(Server):
        async def main_loop(self):
            await super().main_loop()
            self.should_exit = False
            await super().main_loop()

    async def program(coordinator):
        server = Resuming(idle_config(), coordinator, GROUP)
        serving = asyncio.create_task(server.serve())
        async with changes_of_readiness(coordinator) as changes:
            server.should_exit = True
            await asyncio.sleep(3)
        assert changes == [READY, STOPPING, READY]
        server.should_exit = True
        await serving

    await world.call(program)


@simulated
async def test_server_ends_although_its_shutdown_unbinds_the_proxy_of_its_coordinator(world):
    bound = []

    class Proxy:
        def __getattr__(self, name):
            return getattr(bound[0], name)

    class Unbinding(Server):
        async def shutdown(self, sockets=None):
            await super().shutdown(sockets)
            bound.clear()

    async def program(coordinator):
        bound.append(coordinator)
        server = Unbinding(idle_config(), Proxy(), GROUP)
        asyncio.get_running_loop().call_later(1, setattr, server, "should_exit", True)
        await server.serve()
        assert await probe(coordinator) == READY

    await world.call(program)
