"""Persistent faults, as context managers that start the cluster, inject a fault, and clear it on exit."""

from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager

import trio

from gossipgroups import Key, KeyRing
from sims.endurance.churn import churn
from sims.endurance.cluster import HEARTBEAT_PERIODS, KEYS, Cluster

OTHER_KEY = Key(bytes(range(1, 33)))
CONDITIONS: dict[str, Callable[[Cluster], AbstractAsyncContextManager[None]]] = {}


def _condition(function: Callable[[Cluster], AsyncIterator[None]]) -> None:
    CONDITIONS[function.__name__.strip("_").replace("_", "-")] = asynccontextmanager(function)


@_condition
async def _tcp_refused(cluster: Cluster) -> AsyncIterator[None]:
    cluster.tcp.refusing.add(cluster.network.address(cluster.victim.host))
    await cluster.start()
    yield
    cluster.tcp.refusing.clear()


@_condition
async def _tcp_dropped(cluster: Cluster) -> AsyncIterator[None]:
    cluster.tcp.blocked.add(cluster.network.address(cluster.victim.host))
    await cluster.start()
    yield
    cluster.tcp.blocked.clear()


@_condition
async def _one_way_loss(cluster: Cluster) -> AsyncIterator[None]:
    cluster.network.cut(cluster.victim.host, cluster.applications[1].host, both=False)
    await cluster.start()
    yield
    cluster.network.heal()


@_condition
async def _dead_seed(cluster: Cluster) -> AsyncIterator[None]:
    seed = cluster.applications[0]
    await cluster.start()
    cluster.network.crash(seed.host, silent=True)
    yield
    cluster.launch(seed)  # it has no seed but itself, so the other nodes must still be trying to reach it


@_condition
async def _unresolved_name(cluster: Cluster) -> AsyncIterator[None]:
    cluster.victim.seeds = ["seed.example"]
    await cluster.start()
    yield
    cluster.network.name("seed.example", cluster.network.address(cluster.applications[0].host))


@_condition
async def _wrong_key(cluster: Cluster) -> AsyncIterator[None]:
    cluster.key_file.write(KeyRing([OTHER_KEY]))
    await cluster.start()
    yield
    cluster.key_file.write(KEYS)


@_condition
async def _unreachable_address(cluster: Cluster) -> AsyncIterator[None]:
    cluster.victim.advertise = address = "192.0.2.1"
    cluster.tcp.silent.add(address)  # UDP shares this set
    await cluster.start()
    yield
    cluster.network.move(cluster.victim.host, address)


@_condition
async def _partition(cluster: Cluster) -> AsyncIterator[None]:
    await cluster.start()
    hosts = [application.host for application in cluster.applications]
    cluster.network.partition(hosts[: len(hosts) // 2])
    yield
    cluster.network.heal()


@_condition
async def _crash_loop(cluster: Cluster) -> AsyncIterator[None]:
    half_cycle = HEARTBEAT_PERIODS * cluster.config.probe_period / 2

    async def crash_repeatedly() -> None:
        while True:
            cluster.network.crash(cluster.victim.host)
            try:
                await trio.sleep(half_cycle)
            finally:
                cluster.launch(cluster.victim)
            await trio.sleep(half_cycle)

    await cluster.start()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(crash_repeatedly)
        yield
        nursery.cancel_scope.cancel()


@_condition
async def _churn(cluster: Cluster) -> AsyncIterator[None]:
    await cluster.start()
    host = cluster.victim.host
    address = cluster.network.address(host)
    cluster.network.crash(host)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(churn, cluster)
        yield
        nursery.cancel_scope.cancel()
    cluster.network.move(host, address)
    cluster.launch(cluster.victim)


@_condition
async def _missing_key_file(cluster: Cluster) -> AsyncIterator[None]:
    await cluster.start()
    rotated = KEYS.add(OTHER_KEY)
    cluster.victim.key_ids = rotated.ids
    cluster.key_file.path.unlink()
    yield
    cluster.key_file.write(rotated)


@_condition
async def _expired_lease(cluster: Cluster) -> AsyncIterator[None]:
    await cluster.start()
    cluster.victim.hangs_until = resumed = trio.Event()
    yield
    resumed.set()
