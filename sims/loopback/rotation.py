"""Rotates the key of a running cluster in three steps by rewriting its key files.

The rotation must cause no callbacks, accusations or rejected datagrams. Each process has its own key file,
and the files are written sequentially, so some processes are always ahead of others.
"""

from __future__ import annotations

import os
import random
import socket
import tempfile
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path

import trio

from gossipgroups import Key, KeyFile, KeyRing
from gossipgroups.discovery.url import parse_endpoint
from gossipgroups.protocol.wire.header import HEADER_BYTES
from gossipgroups.protocol.wire.seal import make_seal
from sims.loopback.figures import Rotation
from sims.loopback.group import GRACE, group_of
from sims.loopback.options import Options
from sims.processes.cluster import WORKER_TIMEOUT, Cluster

POLL_INTERVAL = 0.1
"""Seconds between polls of the nodes' key ids."""
UNKNOWN = "unknown key"
INVALID_PAYLOAD = bytes(64)
"""An invalid payload. The rejection reason reveals whether the node has the key."""

Refused = dict[str, dict[str, int]]
"""Rejected datagrams by node and reason."""


async def measure_rotation(options: Options) -> Rotation:
    """Rotate the key of a cluster of `options.nodes` processes."""
    names = [f"node-{index:03}" for index in range(options.nodes)]
    old, new = (Key.generate(os.urandom) for _ in range(2))
    with tempfile.TemporaryDirectory() as folder:
        files = {name: KeyFile(Path(folder, f"{name}.keys")) for name in names}
        for file in files.values():
            file.write(KeyRing([old]))
        paths = {name: str(file.path) for name, file in files.items()}
        async with group_of(options, names, keys=paths) as cluster:
            return await _rotate(options, cluster, files, old, new)


async def _rotate(
    options: Options, cluster: Cluster, files: Mapping[str, KeyFile], old: Key, new: Key
) -> Rotation:
    # Check that all nodes recognise the old key first; otherwise its later rejection proves nothing.
    before = await _probe_with_key(options, cluster, old)
    known_before = sum(not refused.get(UNKNOWN) for refused in before.values())
    baseline = len(cluster.ledger.records)
    steps: list[tuple[Callable[[KeyRing], KeyRing], tuple[str, ...]]] = [
        (lambda ring: ring.add(new), (old.id, new.id)),
        (lambda ring: ring.use(new.id), (new.id, old.id)),
        (lambda ring: ring.remove(old.id), (new.id,)),
    ]
    seconds: list[float | None] = []
    for change, wanted in steps:
        since = time.monotonic()
        for file in random.sample(list(files.values()), len(files)):
            file.write(change(file.read()))
            await trio.sleep(random.random() * POLL_INTERVAL)
        seconds.append(await _wait_for_keys(cluster, wanted, since, options.limit))
        if seconds[-1] is None:
            break
    await trio.sleep(GRACE)
    records = cluster.ledger.records[baseline:]
    during = await _refused(cluster)
    after = await _probe_with_key(options, cluster, old)
    accusations = {
        kind: sum(record.kind == kind for record in records) for kind in ("node suspected", "node failed")
    }
    return Rotation(
        nodes=len(files),
        seconds=seconds,
        callbacks=len(records) - sum(accusations.values()),
        suspicions=accusations["node suspected"],
        failures=accusations["node failed"],
        refused=sum(_total(during[name]) - _total(before[name]) for name in files),
        known_before=known_before,
        unknown_after=sum(after[name].get(UNKNOWN, 0) == during[name].get(UNKNOWN, 0) + 1 for name in files),
    )


async def _wait_for_keys(
    cluster: Cluster, wanted: tuple[str, ...], since: float, limit: float
) -> float | None:
    """Return the seconds until every node sees these keys on all nodes, or `None` on timeout."""
    with trio.move_on_after(limit):
        while not await _all_have_keys(cluster, wanted):
            await trio.sleep(POLL_INTERVAL)
        return time.monotonic() - since
    return None


async def _all_have_keys(cluster: Cluster, wanted: tuple[str, ...]) -> bool:
    for name in cluster.worker_of:
        key_rings = (await cluster.request(name, "keys", within=WORKER_TIMEOUT))["held"]
        if key_rings.keys() != cluster.worker_of.keys() or any(
            tuple(key_ids) != wanted for key_ids in key_rings.values()
        ):
            return False
    return True


async def _refused(cluster: Cluster) -> Refused:
    return {
        name: (await cluster.request(name, "keys", within=WORKER_TIMEOUT))["refused"]
        for name in cluster.worker_of
    }


async def _probe_with_key(options: Options, cluster: Cluster, key: Key) -> Refused:
    """Send each node a datagram encrypted with `key` and return the updated rejection counters."""
    before = await _refused(cluster)
    seal = make_seal(cluster.name, KeyRing([key]), os.urandom)
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        for address in cluster.addresses.values():
            sock.sendto(seal.seal(os.urandom(HEADER_BYTES), INVALID_PAYLOAD), parse_endpoint(address))
    with suppress(trio.TooSlowError), trio.fail_after(options.limit):
        while any(
            _total(counts) <= _total(before[name]) for name, counts in (await _refused(cluster)).items()
        ):
            await trio.sleep(POLL_INTERVAL)
    return await _refused(cluster)


def _total(refused: Mapping[str, int]) -> int:
    return sum(refused.values())
