"""Joining a cluster whose records far outnumber its nodes, as with many jobs."""

from contextlib import AsyncExitStack

import pytest
import trio

from gossipgroups import Config, open_coordinator
from gossipgroups.api.base import handle_of
from gossipgroups.protocol.groups.rules import Join
from gossipgroups.runtime.calls import Operation
from gossipgroups.testing import SimulatedNetwork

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
