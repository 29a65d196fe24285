"""The same traffic in a cluster with a key and in one without. Both run at the same time."""

import os
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import partial
from itertools import count

from gossipgroups import BlockingCoordinator, Key, KeyRing, get_coordinator
from gossipgroups.protocol.wire.header import HEADER_BYTES
from gossipgroups.protocol.wire.seal import make_seal
from sims.interfaces.hosts import CLUSTER, url_of
from sims.interfaces.peer import Peer
from sims.interfaces.rows import BYTES, CPU, Row
from sims.interfaces.services import Services
from sims.interfaces.subjects.idle import DRAIN, observe_idle, start_cluster
from sims.interfaces.timing import Batch, Extent, compare, looped

DATAGRAM_BYTES = 1200
ENCRYPTED, PLAIN = "encrypted", "plain"

_loads = count()


def _seal_and_open(keys: KeyRing | None) -> Batch:
    seal = make_seal(CLUSTER, keys, os.urandom)
    header, payload = bytes(HEADER_BYTES), os.urandom(DATAGRAM_BYTES - seal.overhead)
    return looped(lambda: seal.open(seal.seal(header, payload)))


def _compare_idle(clusters: list[list[Peer]], rounds: int) -> Iterator[Row]:
    def count_bytes() -> list[float]:
        return [
            sum(peer.call(Services.count_sent_bytes) for peer in peers) / len(peers) for peers in clusters
        ]

    time.sleep(DRAIN)
    before, started_at = count_bytes(), time.monotonic()
    encrypted, plain = observe_idle(clusters, rounds)
    after, seconds = count_bytes(), time.monotonic() - started_at
    what = f"an idle second of one node among {len(clusters[0])}"
    yield Row(what, CPU, encrypted, PLAIN, plain)
    encrypted, plain = ([(later - earlier) / seconds] for earlier, later in zip(before, after, strict=True))
    yield Row(what, BYTES, encrypted, PLAIN, plain)


def _ask(value: bytes, nodes: int, coordinator: BlockingCoordinator) -> None:
    assert len(coordinator.ask("all", "echo", value).get().values) == nodes


def _update(coordinator: BlockingCoordinator) -> None:
    coordinator.update_capabilities("updated", {"load": next(_loads)}).get()


def measure(extent: Extent) -> Iterator[Row]:
    batches = {ENCRYPTED: _seal_and_open(KeyRing([Key.generate(os.urandom)])), PLAIN: _seal_and_open(None)}
    yield compare(batches, extent.rounds).row(f"seal and open {DATAGRAM_BYTES:,} bytes", ENCRYPTED, PLAIN)

    nodes = extent.choose(2, 3, 8)
    with ExitStack() as stack:
        encrypted_seed, encrypted_peers = start_cluster(stack, nodes)
        plain_seed, plain_peers = start_cluster(stack, nodes, is_plain=True)
        yield from _compare_idle([encrypted_peers, plain_peers], extent.rounds)

        urls = {ENCRYPTED: url_of(encrypted_seed), PLAIN: url_of(plain_seed, is_plain=True)}
        coordinators = {kind: stack.enter_context(get_coordinator(url)) for kind, url in urls.items()}
        for coordinator in coordinators.values():
            coordinator.join_group("updated", create=True).get()
        operations: dict[str, Callable[[BlockingCoordinator], None]] = {
            f"`ask` of {nodes} nodes, 32 bytes": partial(_ask, bytes(32), nodes),
            f"`ask` of {nodes} nodes, 1,000 bytes": partial(_ask, bytes(1000), nodes),
            f"an update that reaches {nodes} nodes": _update,
        }
        pids = [peer.pid for peer in encrypted_peers + plain_peers]
        for what, operation in operations.items():
            batches = {kind: looped(partial(operation, member)) for kind, member in coordinators.items()}
            yield compare(batches, extent.rounds, pids, seconds=0.05).row(what, ENCRYPTED, PLAIN)
