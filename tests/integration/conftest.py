"""The fixtures that the tests of this folder share."""

import os
from collections.abc import AsyncIterator

import pytest
import trio
from trio.testing import MockClock

from gossipgroups.testing import SimulatedNetwork
from tests.integration.simulated_cluster import LINK, Cluster


@pytest.fixture
async def cluster() -> AsyncIterator[Cluster]:
    # pytest-trio only uses a clock that the test itself requests.
    assert isinstance(trio.lowlevel.current_clock(), MockClock), "autojump_clock is missing"
    seed = int(os.environ.get("GOSSIPGROUPS_SEED", "1"))
    print(f"GOSSIPGROUPS_SEED={seed}")
    with SimulatedNetwork(seed, line=LINK) as network:
        async with trio.open_nursery() as background:
            async with trio.open_nursery() as running:
                cluster = Cluster(network, running, background)
                yield cluster
                cluster.stop()
            background.cancel_scope.cancel()
