"""Cluster setup: every coordinator joins and watches one group."""

import random
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from typing import Any

import trio

from sims.processes.cluster import WORKER_TIMEOUT, Cluster, WorkerFailed, open_cluster
from sims.processes.ledger import Change

NAMES = [f"node-{index}" for index in range(5)]


@asynccontextmanager
async def group_of(
    preset: str,
    limit: float,
    names: Sequence[str] = NAMES,
    prefix: Sequence[Sequence[str]] = ((),),
    binds: Sequence[str] | None = None,
    seeds: Sequence[str] = (),
    keys: Mapping[str, str] | None = None,
) -> AsyncIterator[Cluster]:
    """Start a process for each name, with a coordinator that has joined the group and watches it.

    `limit`: the timeout of each wait, in seconds.
    `prefix`: command prefixes, assigned round-robin. `binds`: the address of each coordinator.
    `seeds`: shared by all coordinators; defaults to the first coordinator.
    `keys`: each coordinator's key file or "plain", by its name; defaults to one key for the cluster.
    """
    async with open_cluster(preset, f"group-{random.getrandbits(48):x}") as cluster:
        workers = await cluster.spawn(len(names), prefix)
        known = list(seeds)
        for index, (worker, name) in enumerate(zip(workers, names, strict=True)):
            bind = "127.0.0.1:0" if binds is None else binds[index]
            file = None if keys is None else keys[name]
            await cluster.open(worker, [name], known, WORKER_TIMEOUT, bind=bind, keys=file)
            known = known or [cluster.addresses[name]]
        if await cluster.wait_all_live(limit) is None:
            raise WorkerFailed(f"{len(names)} nodes did not see each other within {limit:g} s")
        await cluster.request(names[0], "create", within=WORKER_TIMEOUT)
        await cluster.observe(names)
        for name in names:
            change = cluster.ledger.expect("joined", name, names)
            await cluster.request(name, "join", within=WORKER_TIMEOUT)
            await cluster.ledger.outcome(change, limit)
        await trio.sleep(2)
        yield cluster


async def changed(
    cluster: Cluster, kind: str, name: str, observers: Sequence[str], action: str, limit: float
) -> tuple[Change, float]:
    """Join or leave, wait for the callbacks, and return the change with its start time."""
    change = cluster.ledger.expect(kind, name, observers)
    reply: dict[str, Any] = await cluster.request(name, action, within=limit)
    await cluster.ledger.outcome(change, limit)
    return change, float(reply["called"])
