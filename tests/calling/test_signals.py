"""A `Server` shares its process with signal handlers, and with plain uvicorn servers."""

import asyncio
import signal
import sys
from contextlib import nullcontext

import httpx2
import pytest
import uvicorn
from sse_starlette import EventSourceResponse, sse

from gossipgroups.calling import Server
from gossipgroups.calling.server.signals import listening
from tests.calling.event_streams import event_source, read_events
from tests.calling.world import GROUP, config_of, simulated

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="needs the signals of Unix")


@pytest.fixture(autouse=True)
def _restore_process(monkeypatch):
    """The flag of sse-starlette belongs to the real process, even in a simulation."""
    monkeypatch.setattr(sse.AppStatus, "should_exit", False)
    handlers = {number: signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM)}
    yield
    for number, handler in handlers.items():
        signal.signal(number, handler)


class ServerWithoutSignals(Server):
    """Like a server outside the main thread."""

    def capture_signals(self):
        return nullcontext()


async def start(server):
    serving = asyncio.create_task(server.serve())
    await asyncio.sleep(0.5)
    return serving


@pytest.mark.long
@pytest.mark.parametrize(
    ("order", "kind", "stop"),
    [
        ("ours first", Server, "signal"),
        ("ours first", Server, "should_exit"),
        ("plain first", Server, "signal"),
        ("plain first", ServerWithoutSignals, "signal"),
    ],
)
@simulated
async def test_stream_outlasts_the_stop_of_a_plain_server(world, order, kind, stop):
    async def program(coordinator):
        signal.signal(signal.SIGTERM, lambda *_: None)
        ours = kind(config_of(event_source), coordinator, GROUP)
        plain = uvicorn.Server(config_of(event_source, port=80))
        serving = [await start(each) for each in ((ours, plain) if order == "ours first" else (plain, ours))]
        async with httpx2.AsyncClient(verify=False, timeout=None) as direct:
            # This stream must still be ended, or the plain server would never exit.
            endless = asyncio.create_task(direct.get("http://client/1000"))
            reading = asyncio.create_task(read_events(6)(coordinator))
            await asyncio.sleep(1)
            if stop == "signal":
                signal.raise_signal(signal.SIGTERM)
            else:
                plain.should_exit = True
            count = await reading
            assert ours.should_exit == (kind is Server and stop == "signal")
            ours.should_exit = True
            await asyncio.gather(*serving)
            await asyncio.gather(endless, return_exceptions=True)
        return count

    assert await world.call(program) == 6


@simulated
async def test_stream_is_whole_after_an_earlier_server_has_set_the_flag(world):
    sse.AppStatus.should_exit = True
    world.serve("a", event_source)
    assert await world.call(read_events(2)) == 2


@simulated
async def test_program_can_still_end_its_streams_with_the_flag(world):
    world.serve("a", event_source)
    world.later(2, setattr, sse.AppStatus, "should_exit", True)
    assert await world.call(read_events(100)) != 100


@simulated
async def test_unknown_sse_starlette_is_reported_only_beside_a_plain_server(world, monkeypatch, caplog):
    monkeypatch.setattr(sse, "EventSourceResponse", type("Changed", (EventSourceResponse,), {}))

    async def program(coordinator):
        servers = Server(config_of(event_source), coordinator, GROUP), uvicorn.Server(config_of(event_source))
        serving = []
        for warnings, server in enumerate(servers):
            serving.append(await start(server))
            assert caplog.text.count("sse-starlette has unknown internals") == warnings
        for server in servers:
            server.should_exit = True
        await asyncio.gather(*serving)

    await world.call(program)


@pytest.mark.parametrize("loop", ["asyncio", "uvloop"])
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_handler_of_the_event_loop_runs_once(loop, number):
    calls = []

    async def run_pending_handlers():
        has_run = asyncio.Event()
        asyncio.get_running_loop().add_signal_handler(signal.SIGUSR1, has_run.set)
        signal.raise_signal(signal.SIGUSR1)
        await has_run.wait()

    async def main():
        asyncio.get_running_loop().add_signal_handler(number, calls.append, "program")
        with listening(number, lambda *_: calls.append("server")):
            signal.raise_signal(number)
            await run_pending_handlers()
            assert calls == ["server", "program"]
        await run_pending_handlers()

    pytest.importorskip(loop).run(main())
    assert calls == ["server", "program"]


def test_server_that_exits_first_leaves_a_later_servers_handler_in_place():
    calls, later = [], uvicorn.Server(config_of(event_source))
    signal.signal(signal.SIGTERM, lambda *_: calls.append("program"))
    with listening(signal.SIGTERM, lambda *_: calls.append("server")):
        displaced = signal.signal(signal.SIGTERM, later.handle_exit)
    signal.raise_signal(signal.SIGTERM)
    signal.signal(signal.SIGTERM, displaced)  # as a plain server does at its exit
    signal.raise_signal(signal.SIGTERM)
    assert later.should_exit
    assert calls == ["program"]


def test_handler_that_chains_to_an_earlier_run_does_not_raise_the_default(monkeypatch):
    def chain(number, frame):
        displaced(number, frame)

    calls = []
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    with listening(signal.SIGTERM, lambda *_: calls.append("first server")):
        displaced = signal.signal(signal.SIGTERM, chain)
    signal.signal(signal.SIGTERM, chain)
    with listening(signal.SIGTERM, lambda *_: calls.append("second server")):
        signal.raise_signal(signal.SIGTERM)
        monkeypatch.setattr(signal, "raise_signal", calls.append)  # it would end the test's process
    assert calls == ["second server"]


class Worker:
    """Resembles a uvicorn server, but is none."""

    should_exit = False

    def handle_exit(self, number, frame):
        self.should_exit = True


@pytest.mark.parametrize("handler", [lambda *_: None, Worker().handle_exit])
def test_handler_that_the_application_installs_ends_with_the_server(handler):
    before = signal.getsignal(signal.SIGTERM)
    with listening(signal.SIGTERM, lambda *_: None):
        signal.signal(signal.SIGTERM, handler)
    assert signal.getsignal(signal.SIGTERM) == before


@pytest.mark.long
@pytest.mark.parametrize("plain_count", [1, 2])
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
@simulated
async def test_signal_stops_the_server_after_an_earlier_plain_server_has_ended(world, number, plain_count):
    async def program(coordinator):
        original = signal.SIG_DFL if plain_count == 2 else lambda *_: calls.append("program")
        signal.signal(number, original)
        plain = [uvicorn.Server(config_of(event_source, port=80 + index)) for index in range(plain_count)]
        ours = Server(config_of(event_source), coordinator, GROUP)
        serving = [await start(server) for server in (*plain, ours)]
        plain[0].should_exit = True
        await serving[0]
        await asyncio.sleep(0.01 if plain_count == 1 else 0.2)
        signal.raise_signal(number)
        assert (ours.should_exit, calls) == (True, [])
        await asyncio.gather(*serving)
        return signal.getsignal(number) is original

    calls = []
    is_restored = await world.call(program)
    if plain_count == 1:  # two plain servers that end in this order do not restore it among themselves
        assert is_restored
        assert calls == (["program"] if number == signal.SIGTERM else [])
