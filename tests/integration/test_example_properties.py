"""The programs of `examples/` under faults that hypothesis chooses.

python -m gossipgroups.testing tests/integration/test_example_properties.py::test_all_jobs_are_in_good_hands --minutes 10
"""

from __future__ import annotations

import pytest
import trio
from hypothesis import given, settings

from examples import property_test, simulated_agent
from examples.worker_pool import GROUP, share
from gossipgroups import Coordinator, open_coordinator
from gossipgroups.testing import Schedule
from gossipgroups.testing.strategies import PATIENT, schedules

pytestmark = pytest.mark.usefixtures("untraced")

EXAMPLES = 15
JOBS = 100
WORKERS = ("one", "two", "three")


@settings(PATIENT, max_examples=EXAMPLES)
@given(schedules(("pool", *WORKERS), spare=["pool"]))
def test_all_jobs_are_in_good_hands(schedule: Schedule) -> None:
    observer: list[Coordinator] = []

    async def program(host: str) -> None:
        seeds = () if host == "pool" else ["pool:7946"]
        async with open_coordinator(host, bind="0.0.0.0:7946", seeds=seeds) as coordinator:
            if host == "pool":
                observer.append(coordinator)
                await coordinator.create_group(GROUP)
            else:
                await share(coordinator, host, JOBS)
            await trio.sleep_forever()

    def all_jobs_are_in_good_hands(up: frozenset[str]) -> None:
        (pool,) = observer
        shares = {member: pool.get_member_capabilities(GROUP, member) for member in pool.get_members(GROUP)}
        assert shares.keys() == up - {"pool"}
        assert sum(each["jobs"] for each in shares.values()) == (JOBS if shares else 0)

    schedule.play(program, after_calm=all_jobs_are_in_good_hands, within=30)


@settings(PATIENT, max_examples=EXAMPLES)
@given(schedules(WORKERS))
def test_every_shard_has_one_agent(schedule: Schedule) -> None:
    agents: dict[str, simulated_agent.Agent] = {}

    async def program(host: str) -> None:
        agents[host] = simulated_agent.Agent(host, shards=40)
        await agents[host].run(WORKERS)

    def every_shard_has_one_agent(up: frozenset[str]) -> bool:
        return not up or simulated_agent.complete(agents[host] for host in up)

    schedule.play(program, after_calm=every_shard_has_one_agent, within=30)


@settings(PATIENT, max_examples=EXAMPLES)
@given(schedules(property_test.HOSTS))
def test_every_shard_has_one_asyncio_agent(schedule: Schedule) -> None:
    property_test.play(schedule)
