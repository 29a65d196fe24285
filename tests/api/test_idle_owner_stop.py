"""An idle owner stops while a request is on its way."""

import pytest
import trio

import gossipgroups as gg
from gossipgroups.testing import Constant, Exponential, Line, SimulatedNetwork


def open_on(network, host):
    return gg.open_coordinator(host, bind=f"{network.address(host)}:7946", seeds="a:7946", start_alone=True)


async def serve(coordinator, name):
    coordinator.answer_owner("g", "t", lambda *_: name)
    await coordinator.join_group("g", create=True)
    await gg.run_in_one(coordinator, "g", trio.sleep_forever)


async def ask_during_stop(seed, latency, was_asked):
    """Stop the owner b while a asks it, and return the member that answers."""
    owner = trio.CancelScope()

    async def run_owner():
        async with open_on(network, "b") as b:
            with owner:
                await serve(b, "b")

    with SimulatedNetwork(seed=seed, hosts=["a", "b"]) as network:
        network.line = Line(latency=Exponential(latency))
        async with open_on(network, "a") as a, trio.open_nursery() as nursery:
            nursery.start_soon(run_owner)
            await trio.sleep(3)
            nursery.start_soon(serve, a, "a")
            if was_asked:
                assert await a.ask_owner("g", "t") == "b"
            await trio.sleep(30)
            owner.cancel()
            reply = await a.ask_owner("g", "t")
            nursery.cancel_scope.cancel()
    return reply


@pytest.mark.long
@pytest.mark.parametrize("was_asked", [False, True], ids=["never asked", "asked long ago"])
@pytest.mark.parametrize("latency", [0.001, 0.02])
async def test_request_that_the_leave_overtakes_goes_to_the_successor(latency, was_asked, autojump_clock):
    """The ack of the leave arrives before the request with about a seventh of the seeds."""
    for seed in range(8):
        assert await ask_during_stop(seed, latency, was_asked) == "a"


async def test_recent_request_does_not_shorten_the_wait_on_a_slow_link(autojump_clock):
    """The first round trips of 0.2 s give a bound of `probe_timeout`."""
    with SimulatedNetwork(seed=0, hosts=["a", "b"]) as network:
        network.line = Line(latency=Constant(0.1))
        async with open_on(network, "a") as a:
            async with open_on(network, "b") as b:
                b.answer_owner("g", "t", lambda *_: "b")
                b.answer("g", "t", lambda *_: "b")
                await b.join_group("g", create=True)
                await trio.sleep(3)
                assert (await a.ask("g", "t", to="b")).values
                began = trio.current_time()
            assert round(trio.current_time() - began, 3) >= gg.Config().probe_timeout
