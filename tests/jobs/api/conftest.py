"""The fixtures that the tests of this folder share."""

import pytest

from sims.harness.coordinators import open_coordinators
from tests.jobs.api.simulated_cluster import HOSTS, Cluster


@pytest.fixture(params=["trio", "asyncio"])
async def cluster(request):
    async with open_coordinators(1, HOSTS) as processes:
        yield Cluster(request.param, processes, processes.network)
