"""Endless churn of nodes, members and groups, which exposes whatever a node keeps about departed ones.

In each cycle, a worker with a new address and member id starts on the victim's host, and creates a group. The
other applications join and leave that group, the worker ends, and the group is deleted. Only the workers end,
so the others accumulate uptime. Cycles have a fixed length, so that all parts of a run are comparable.
"""

from ipaddress import IPv4Address
from itertools import count

import trio

from gossipgroups import Coordinator, open_coordinator
from sims.endurance.cluster import GROUP, HEARTBEAT_PERIODS, KEYS, Cluster

FIRST_ADDRESS = IPv4Address("198.18.0.1")
ENDINGS = ("stop", "crash", "lose the machine")
JOIN_PERIODS = 4
"""A worker's `join_timeout` in probe periods, so that it slows down with the retries of the join."""
STALL_EVERY = 4
"""One in this many cycles freezes an application, for long enough that it is declared dead."""


async def churn(cluster: Cluster) -> None:
    """Run cycles until cancelled. The victim's own application must not be running."""
    network, host = cluster.network, cluster.victim.host
    half_cycle = HEARTBEAT_PERIODS * cluster.config.probe_period / 2
    stalling = cluster.applications[1].host
    steady = [app.coordinator for app in cluster.applications[:-1] if app.coordinator is not None]
    for cycle in count():
        group = f"job-{cycle}"
        network.move(host, str(FIRST_ADDRESS + cycle))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(network.run, host, _work, cluster, f"worker-{cycle}", group)
            await trio.sleep(half_cycle / 2)
            for coordinator in steady:
                await coordinator.join_group(group, create=True, wait=False)
            await trio.sleep(half_cycle / 2)
            for coordinator in steady:
                await coordinator.leave_group(group, wait=False)
            ending = ENDINGS[cycle % len(ENDINGS)]
            if ending == "stop":
                nursery.cancel_scope.cancel()
            else:
                network.crash(host, silent=ending != "crash")
        if cycle % STALL_EVERY == STALL_EVERY - 1:
            network.pause(stalling)
        try:
            await trio.sleep(half_cycle)
        finally:
            network.resume(stalling)
        await _delete_groups(steady[0])


async def _work(cluster: Cluster, member_id: str, group: str) -> None:
    async with open_coordinator(
        member_id,
        bind="0.0.0.0:7946",
        seeds=cluster.victim.seeds,
        config=cluster.config,
        keys=KEYS,
        join_timeout=JOIN_PERIODS * cluster.config.probe_period,
    ) as coordinator:
        for name in (GROUP, group):
            await coordinator.join_group(name, create=True)
        await trio.sleep_forever()


async def _delete_groups(coordinator: Coordinator) -> None:
    """Delete the empty temporary groups. One whose worker is not yet known to be dead waits for a cycle."""
    for group in sorted(set(coordinator.get_groups()) - {GROUP}):
        if not coordinator.get_members(group):
            await coordinator.delete_group(group, wait=False)
