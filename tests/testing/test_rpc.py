"""Calls between simulated hosts obey latency, partitions, crashes and pauses."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import dataclass, field

import pytest
import trio

from gossipgroups import InvalidValue
from gossipgroups.testing import Constant, Crash, Line, Schedule, SimulatedNetwork
from gossipgroups.testing.rpc import call
from tests.testing.programs import LIBRARIES

LATENCY = 0.1
WORK = 1.0


@dataclass
class Pair:
    """A server that takes `WORK` seconds per request, and a client."""

    network: SimulatedNetwork
    nursery: trio.Nursery
    backend: str
    served: list[str] = field(default_factory=list)
    outcomes: list[tuple[object, float]] = field(default_factory=list)
    """The result or the error type of each call, and its duration."""

    def start(self, host, program):
        scope = trio.CancelScope()

        async def run():
            with scope:
                await (self.network.run if self.backend == "trio" else self.network.run_asyncio)(
                    host, program
                )

        self.nursery.start_soon(run)
        return scope

    async def handle(self, text):
        self.served.append("began")
        await LIBRARIES[self.backend].sleep(WORK)
        self.served.append("finished")
        return text.upper()

    async def request(self, argument="hello", wait=200):
        async def client():
            start = trio.current_time()
            try:
                outcome = await call("server", self.handle, argument)
            except Exception as error:
                outcome = type(error)
            self.outcomes.append((outcome, round(trio.current_time() - start, 3)))

        self.start("client", client)
        await trio.sleep(wait)


@pytest.fixture(params=LIBRARIES)
def open_pair(request):
    @asynccontextmanager
    async def open_pair():
        with SimulatedNetwork(hosts=["client", "server"], line=Line(latency=Constant(LATENCY))) as network:
            async with trio.open_nursery() as nursery:
                pair = Pair(network, nursery, request.param)
                pair.server = pair.start("server", lambda: LIBRARIES[pair.backend].Event().wait())
                await trio.sleep(1)
                yield pair
                nursery.cancel_scope.cancel()

    return open_pair


async def test_result_and_exception_arrive_after_a_round_trip(open_pair, autojump_clock):
    async with open_pair() as pair:
        await pair.request()
        await pair.request(None)
        assert pair.outcomes == [("HELLO", 1.2), (AttributeError, 1.2)]
        assert await call("server", int, "ff", base=16) == 255


async def test_request_is_retransmitted_across_a_short_partition(open_pair, autojump_clock):
    async with open_pair() as pair:
        pair.network.partition({"client"})
        await pair.request(wait=5)
        assert pair.served == []
        pair.network.heal()
        await trio.sleep(10)
        assert pair.outcomes == [("HELLO", 7.4)]  # the fifth retransmission is sent after 6.2 s


@pytest.mark.parametrize(
    ("link", "served"), [(("client", "server"), []), (("server", "client"), ["began", "finished"])]
)
async def test_lasting_cut_times_out(open_pair, autojump_clock, link, served):
    async with open_pair() as pair:
        pair.network.cut(*link, both=False)
        await pair.request()
        assert [outcome for outcome, _ in pair.outcomes] == [TimeoutError]
        assert pair.served == served


@pytest.mark.parametrize(
    ("after", "silent", "outcomes", "served"),
    [
        (LATENCY / 2, False, [ConnectionRefusedError], []),
        (LATENCY / 2, True, [TimeoutError], []),
        (WORK / 2, False, [ConnectionResetError], ["began"]),
        (WORK / 2, True, [], ["began"]),
    ],
)
async def test_server_crash(open_pair, autojump_clock, after, silent, outcomes, served):
    async with open_pair() as pair:
        await pair.request(wait=after)
        pair.network.crash("server", silent=silent)
        await trio.sleep(1000)
        assert [outcome for outcome, _ in pair.outcomes] == outcomes
        assert pair.served == served


async def test_server_exit_resets_the_call(open_pair, autojump_clock):
    async with open_pair() as pair:
        await pair.request(wait=0.5)
        pair.server.cancel()
        await trio.sleep(10)
        assert pair.outcomes == [(ConnectionResetError, 0.6)]


@pytest.mark.parametrize(("host", "served"), [("server", []), ("client", ["began", "finished"])])
async def test_pause_delays_the_call(open_pair, autojump_clock, host, served):
    async with open_pair() as pair:
        await pair.request(wait=LATENCY / 2)
        pair.network.pause(host)
        await trio.sleep(500)
        assert (pair.served, pair.outcomes) == (served, [])
        pair.network.resume(host)
        await trio.sleep(10)
        assert [outcome for outcome, _ in pair.outcomes] == ["HELLO"]


@pytest.mark.parametrize(("host", "served"), [("server", []), ("client", ["began", "finished"])])
async def test_host_that_crashes_while_paused_never_acts_on_the_call(open_pair, autojump_clock, host, served):
    async with open_pair() as pair:
        await pair.request(wait=LATENCY / 2)
        pair.network.pause(host)
        await trio.sleep(10)
        pair.network.crash(host, silent=True)
        await trio.sleep(10)
        assert (pair.served, pair.outcomes) == (served, [])


async def test_crashed_program_sends_nothing_from_its_cleanup(open_pair, autojump_clock):
    async with open_pair() as pair:
        library = LIBRARIES[pair.backend]

        async def program():
            try:
                await library.Event().wait()
            finally:
                await library.uninterrupted(lambda: call("server", pair.served.append, "saved"))

        pair.start("client", program)
        await trio.sleep(1)
        pair.network.crash("client")
        await trio.sleep(10)
        assert pair.served == []
        scope = pair.start("client", program)
        await trio.sleep(1)
        scope.cancel()
        await trio.sleep(10)
        assert pair.served == ["saved"]


async def test_misuse_is_rejected(autojump_clock):
    with pytest.raises(InvalidValue, match="without a simulated network"):
        await call("server", print)
    with SimulatedNetwork(hosts=["server"]):
        with pytest.raises(InvalidValue, match="unknown host 'sever'"):
            await call("sever", print)
        with pytest.raises(InvalidValue, match="pass a function and its arguments"):
            await call("server", trio.sleep(1))  # noqa: ASYNC105


@pytest.mark.parametrize("open_pair", ["asyncio"], indirect=True)
async def test_cancelled_function_resets_the_connection(open_pair, autojump_clock):
    async def await_cancelled_task(_):
        task = asyncio.create_task(asyncio.sleep(WORK))
        task.cancel()
        await task

    async with open_pair() as pair:
        pair.handle = await_cancelled_task
        await pair.request()
        assert pair.outcomes == [(ConnectionResetError, 2 * LATENCY)]


@pytest.mark.parametrize("backend", LIBRARIES)
def test_failed_assertion_fails_the_schedule_after_the_caller_is_gone(backend):
    sleep = LIBRARIES[backend].sleep

    async def handle():
        await sleep(10)
        raise AssertionError("charged twice")

    async def program(host):
        await (call("server", handle) if host == "client" else sleep(100))

    with pytest.raises(AssertionError, match="charged twice"):
        Schedule(("server", "client"), (Crash("client"),)).play(program, backend=backend, within=20)
