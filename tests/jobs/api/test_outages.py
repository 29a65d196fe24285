"""What happens to shards while they raise everywhere, and afterwards."""

from functools import partial

import pytest
import trio

import gossipgroups as gg
from tests.jobs.api.database import Database
from tests.jobs.api.simulated_cluster import HOSTS


@pytest.mark.long
@pytest.mark.parametrize(("seconds", "time_to_fail"), [(20, 0.05), (100, 0.05), (100, 2)])
async def test_shards_stay_spread_and_resume_together(cluster, autojump_clock, seconds, time_to_fail):
    def consume(coordinator):
        return gg.run_shards(coordinator, "g", 24, partial(database.use, coordinator.member_id))

    database = Database(cluster, time_to_fail)
    for host in HOSTS:
        await cluster.start(host, consume, wait=4)
    database.down_for, database.attempts = set(HOSTS), 0
    await trio.sleep(seconds)
    assert database.attempts < 24 * 20
    database.down_for, totals = set(), []
    for _ in range(320):
        await trio.sleep(0.25)
        assert max(cluster.shares().values(), default=0) <= 16
        totals.append(cluster.shares().total())
    first = next(index for index, total in enumerate(totals) if total)
    assert totals.index(24) - first < 4 * 12
    assert cluster.shares() == dict.fromkeys(HOSTS, 8)
