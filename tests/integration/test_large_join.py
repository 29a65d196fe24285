"""Joining a cluster whose records far outnumber its nodes, as with many jobs."""

from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial

import pytest
import trio

from gossipgroups import Config, SeedsUnreachable, open_coordinator
from gossipgroups.api.base import handle_of
from gossipgroups.protocol.groups.rules import Join
from gossipgroups.runtime.calls import Operation
from gossipgroups.testing import Constant, Line, SimulatedNetwork

RECORDS = 600


@pytest.mark.parametrize("seed", range(3))
async def test_join_transfers_the_whole_state(seed, autojump_clock):
    config = Config.lan().but(repair_datagrams=8)
    with SimulatedNetwork(seed):
        async with AsyncExitStack() as stack:
            first = await stack.enter_async_context(open_coordinator("first", config=config))
            for number in range(RECORDS):
                handle_of(first).send(Operation(Join("g", f"{number:0200}", b"\xc0", create=True)))
            await trio.sleep(1)
            second = await stack.enter_async_context(open_coordinator("second", config=config))
            assert len(second.nodes()) == 2
            assert len(second.get_members("g")) == RECORDS


SLOW = Config.lan().but(repair_datagrams=2)
SEED = "127.0.0.1:7946"


@asynccontextmanager
async def distant_seed(records):
    """Run a seed whose state arrives at a few records per round trip."""
    with SimulatedNetwork(line=Line(latency=Constant(0.1))) as network:
        async with open_coordinator("seed", bind=SEED, config=SLOW) as seed:
            for number in range(records):
                handle_of(seed).send(Operation(Join("g", f"{number:0200}", b"\xc0", create=True)))
            await trio.sleep(1)
            yield network


@pytest.mark.parametrize("seeds", [None, [SEED]])
async def test_transfer_may_outlast_join_timeout(seeds, autojump_clock):
    async with distant_seed(60), open_coordinator("new", seeds=seeds, config=SLOW, join_timeout=0.6) as new:
        assert len(new.get_members("g")) == 60


@pytest.mark.long
@pytest.mark.parametrize("seeds", [None, [SEED]])
async def test_unfinished_transfer_fails_the_start(seeds, autojump_clock):
    async with distant_seed(1000):
        with pytest.raises(SeedsUnreachable, match=r"whole state .* got \d+ record.*raise join_timeout"):
            async with open_coordinator("new", seeds=seeds, config=SLOW, join_timeout=0.6):
                pass


@pytest.mark.parametrize("options", [{}, {"seeds": [SEED], "start_alone": True}])
async def test_start_survives_the_loss_of_an_optional_source(options, autojump_clock, caplog):
    async def disconnect():
        await trio.sleep(0.6)
        network.line = Line(loss=1.0)

    async with distant_seed(60) as network, trio.open_nursery() as nursery:
        nursery.start_soon(disconnect)
        async with open_coordinator("new", config=SLOW, **options):
            pass
    assert "incomplete membership" in caplog.text


@pytest.mark.parametrize("source_survives", [True, False])
async def test_partial_state_completes_a_join_only_without_its_source(autojump_clock, source_survives):
    async def serve(name, records=0, **options):
        async with open_coordinator(name, bind="0.0.0.0:7946", config=SLOW, **options) as coordinator:
            for number in range(records):
                await coordinator.join_group("g", create=True, member_id=f"{number:0200}", wait=False)
            sizes[name] = len(coordinator.get_members("g"))
            await trio.sleep_forever()

    sizes = {}
    with SimulatedNetwork(hosts=("seed", "early", "new")) as network:
        network.egress["seed"] = Line(latency=Constant(0.15))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(network.run, "seed", partial(serve, "seed", 120, seeds=()))
            await trio.sleep(1)
            early = partial(serve, "early", seeds=["seed"], start_alone=True, join_timeout=1)
            nursery.start_soon(network.run, "early", early)
            await trio.sleep(1.1)
            if not source_survives:
                network.crash("seed")
                await trio.sleep(10)
            nursery.start_soon(network.run, "new", partial(serve, "new", seeds=["seed", "early"]))
            await trio.sleep(15 if source_survives else 1)
            nursery.cancel_scope.cancel()
    assert sizes["early"] < 120
    assert sizes["new"] == (120 if source_survives else 0)


async def test_peer_completes_the_transfer_of_a_seed_that_has_died(autojump_clock):
    async def serve(name, records):
        async with open_coordinator(name, **options) as coordinator:
            for number in range(records):
                await coordinator.join_group("g", create=True, member_id=f"{number:0200}", wait=False)
            await trio.sleep_forever()

    async def join():
        async with open_coordinator("new", **options) as new:
            assert len(new.get_members("g")) == 60
        nursery.cancel_scope.cancel()

    options = {"bind": "0.0.0.0:7946", "seeds": ["seed"], "config": SLOW}
    with SimulatedNetwork(hosts=("seed", "peer", "new"), line=Line(latency=Constant(0.02))) as network:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(network.run, "seed", serve, "seed", 0)
            nursery.start_soon(network.run, "peer", serve, "peer", 60)
            await trio.sleep(10)
            nursery.start_soon(network.run, "new", join)
            await trio.sleep(0.15)
            network.crash("seed", silent=True)
