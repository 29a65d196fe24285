"""The CPU time of one process in an idle second. All clusters run at the same time."""

import time
from collections.abc import Iterator
from contextlib import ExitStack

from sims.interfaces.baselines import generate_key
from sims.interfaces.peer import Peer, open_peer
from sims.interfaces.rows import CPU, Row
from sims.interfaces.services import Services
from sims.interfaces.timing import Extent, cpu_time_of

DRAIN = 3.0
"""Seconds for the gossip of a start to end."""
WINDOW = 1.0
SHARDS = 256


def start_cluster(stack: ExitStack, nodes: int, *, is_plain: bool = False) -> tuple[str, list[Peer]]:
    """Start processes that are members of the group `all`, and return them with their seed."""
    peers = [stack.enter_context(open_peer()) for _ in range(nodes)]
    seed = peers[0].call(Services.start, is_plain=is_plain)
    for peer in peers[1:]:
        peer.call(Services.start, seed, is_plain=is_plain)
    for peer in peers:
        peer.call(Services.join, "all")
    return seed, peers


def observe_idle(clusters: list[list[Peer]], rounds: int) -> list[list[float]]:
    """Return the samples of each cluster: its CPU seconds per process and second."""

    def read_usage() -> list[float]:
        return [cpu_time_of(peer.pid for peer in peers) / len(peers) for peers in clusters]

    samples: list[list[float]] = [[] for _ in clusters]
    for _ in range(rounds):
        before = read_usage()
        time.sleep(WINDOW)
        for seconds, earlier, later in zip(samples, before, read_usage(), strict=True):
            seconds.append((later - earlier) / WINDOW)
    return samples


def measure(extent: Extent) -> Iterator[Row]:
    nodes, key = extent.choose(2, 3, 8), generate_key()
    with ExitStack() as stack:
        (_, members), (_, workers) = start_cluster(stack, nodes), start_cluster(stack, nodes)
        for peer in workers:
            peer.call(Services.start_job, "all", "shards", SHARDS)
        rivals = [stack.enter_context(open_peer()) for _ in range(nodes)]
        seed = None
        for rival in rivals:
            seed = rival.call(Services.start_kinship, key, seed=seed)
        for peer in workers:
            peer.call(Services.wait_for_count, 1)
        time.sleep(DRAIN)
        of_members, of_workers, of_rivals = observe_idle([members, workers, rivals], extent.rounds)
    yield Row(f"a second among {nodes} nodes", CPU, of_members, "kinship", of_rivals)
    yield Row(f"the same, with a job of {SHARDS} shards", CPU, of_workers, "kinship", of_rivals)
