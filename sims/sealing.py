"""Benchmark of encryption overhead: `python -m sims.sealing`.

Real coordinators run on loopback in this process. Encrypted and unencrypted runs alternate, and each result
is a median.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from contextlib import AsyncExitStack
from statistics import median

import click
import trio

from gossipgroups import Coordinator, Key, KeyRing, open_coordinator
from gossipgroups.formatting.text import counted
from gossipgroups.protocol.wire.header import HEADER_BYTES
from gossipgroups.protocol.wire.seal import Seal, make_seal
from gossipgroups.simulator.tables import Table
from sims.processes.progress import Lines
from sims.scripts.catalogue import announce
from sims.scripts.command import LongCommand

PAYLOAD_BYTES = 1200
REPEATS = 7
CALLS = 5_000
DRAIN = 3.0
"""Seconds allowed for startup gossip to finish after all nodes have discovered each other."""


def cost(call: Callable[[], object]) -> float:
    """Return the median CPU microseconds per call over several runs."""
    runs = []
    for _ in range(REPEATS):
        started_at = time.process_time()
        for _ in range(CALLS):
            call()
        runs.append((time.process_time() - started_at) / CALLS * 1e6)
    return median(runs)


def datagram_costs(seal: Seal) -> tuple[float, float]:
    """Return the CPU microseconds to encrypt a datagram and to decrypt it."""
    payload = os.urandom(PAYLOAD_BYTES - seal.overhead)
    header = bytes(HEADER_BYTES)
    datagram = seal.seal(header, payload)
    return cost(lambda: seal.seal(header, payload)), cost(lambda: seal.open(datagram))


async def idle_cost(keys: KeyRing | None, nodes: int, seconds: float) -> tuple[float, float]:
    """Return an idle cluster's CPU milliseconds and bytes sent, per node per second."""
    async with AsyncExitStack() as stack:
        opened: list[Coordinator] = []
        for number in range(nodes):
            seeds = [str(peer.node.address) for peer in opened[:1]]
            coordinator = open_coordinator(f"n{number}", seeds=seeds, keys=keys or "plain", join_timeout=60)
            opened += [await stack.enter_async_context(coordinator)]
        while any(sum(node.status.live for node in peer.nodes()) < nodes for peer in opened):
            await trio.sleep(0.1)
        await trio.sleep(DRAIN)
        started_at, sent = time.process_time(), sum(peer.stats()["sent_bytes"] for peer in opened)
        await trio.sleep(seconds)
        spent = time.process_time() - started_at
        sent = sum(peer.stats()["sent_bytes"] for peer in opened) - sent
    return spent / nodes / seconds * 1e3, sent / nodes / seconds


@click.command(
    cls=LongCommand,
    script="sims.sealing",
    help="Measure encryption overhead per datagram and in idle clusters.",
)
@click.option("--nodes", type=click.IntRange(2, 256), default=32, show_default=True, help="Cluster size.")
@click.option(
    "--seconds",
    type=click.FloatRange(1),
    default=15.0,
    show_default=True,
    help="Seconds for which each cluster runs idle.",
)
@click.option("--runs", type=click.IntRange(1), default=4, show_default=True, help="Runs per configuration.")
def main(nodes: int, seconds: float, runs: int) -> None:
    """Run the benchmark and print the results."""
    announce("sims.sealing", f"{counted(2 * runs, 'cluster')} of {nodes} nodes for {seconds:g} s each")
    progress = Lines(2 * runs, "idle clusters")
    ring = KeyRing([Key.generate(os.urandom)])
    kinds: tuple[KeyRing | None, ...] = (None, ring)
    costs = [datagram_costs(make_seal("measured", keys, os.urandom)) for keys in kinds]
    idle: list[list[tuple[float, float]]] = [[], []]
    for run in range(runs):
        # Alternate the order, because later runs in a process are slower.
        for figures, keys in list(zip(idle, kinds, strict=True))[:: -1 if run % 2 else 1]:
            figures.append(trio.run(idle_cost, keys, nodes, seconds))
            progress.step()
    time_of = [median(figure for figure, _ in figures) for figures in idle]
    bytes_of = [median(figure for _, figure in figures) for figures in idle]
    rows: tuple[tuple[str | float, ...], ...] = (
        (f"seal {PAYLOAD_BYTES} bytes, µs", *(pair[0] for pair in costs), costs[1][0] / costs[0][0]),
        (f"open {PAYLOAD_BYTES} bytes, µs", *(pair[1] for pair in costs), costs[1][1] / costs[0][1]),
        ("idle, ms of CPU per node per second", *time_of, time_of[1] / time_of[0]),
        ("idle, bytes sent per node per second", *bytes_of, bytes_of[1] / bytes_of[0]),
    )
    title = f"Encryption: medians of {REPEATS} runs ({runs} for idle clusters of {nodes} nodes)"
    click.echo(Table(title, ("what", "without keys", "with keys", "ratio"), rows).text())


if __name__ == "__main__":
    main()
