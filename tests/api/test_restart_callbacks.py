"""What a restarted process's callbacks hear about its predecessor."""

from itertools import count

import pytest

import gossipgroups as gg
from gossipgroups.testing import Crash, Schedule, Start, Wait

HOSTS = ("a", "b", "c")


@pytest.mark.long
@pytest.mark.parametrize("downtime", [0.01, 0.1, 0.5])
def test_callbacks_replace_a_predecessor_that_was_visible_at_the_start(downtime):
    versions, seen, numbers = {}, {}, count()

    async def program(host):
        versions[host], seen[host] = next(numbers), (known := {})
        coordinator = gg.get_coordinator("gossip://a,b,c?bind=0.0.0.0:7946", host)
        coordinator.watch_join_group("g", lambda event: known.update({event.member_id: event.capabilities}))
        coordinator.watch_leave_group("g", lambda event: known.pop(event.member_id))
        async with coordinator:
            await coordinator.join_group("g", versions[host], create=True)
            await coordinator.wait_stopped()

    Schedule(HOSTS, (Crash("a", silent=True), Wait(downtime), Start("a"))).play(
        program,
        backend="asyncio",
        within=15,
        after_calm=lambda up: all(seen[host] == versions for host in up),
    )
