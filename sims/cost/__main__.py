"""Entry point for `python -m sims.cost`.

Each result is the median of several runs, interleaved across cluster sizes and encryption settings.
"""

import os
from statistics import median

import click

from gossipgroups.formatting.tables import Table
from gossipgroups.formatting.text import counted
from gossipgroups.protocol.keys import Key, KeyRing
from sims.cost.cases import CASES, cost
from sims.cost.scene import Scene
from sims.cost.sockets import socket_costs
from sims.processes.progress import Lines
from sims.scripts.catalogue import announce
from sims.scripts.command import LongCommand

BURST_SIZES = (15, 8, 1)
"""Numbers of peers that ping concurrently in the socket benchmark."""


@click.command(
    cls=LongCommand,
    script="sims.cost",
    help="Measure the CPU time per datagram, in µs, for a node in an idle cluster.",
)
@click.option(
    "--nodes",
    type=click.IntRange(3, 512),
    multiple=True,
    default=(16, 128),
    show_default=True,
    help="Cluster size.",
)
@click.option("--count", type=click.IntRange(1), default=500, show_default=True, help="Iterations per run.")
@click.option("--runs", type=click.IntRange(1), default=7, show_default=True, help="Runs per case.")
def main(nodes: tuple[int, ...], count: int, runs: int) -> None:
    """Run the benchmark and print the results."""
    announce("sims.cost", f"{counted(runs, 'run')} per case, among {' and '.join(map(str, nodes))} nodes")
    ring = KeyRing([Key.generate(os.urandom)])
    kinds = [(size, keys) for size in nodes for keys in (None, ring)]
    columns = [f"{size} nodes, encrypted" if keys else f"{size} nodes" for size, keys in kinds]
    progress = Lines(len(CASES) + len(BURST_SIZES), "cases")
    scenes = [Scene(size, keys) for size, keys in kinds]
    rows: list[tuple[str | float, ...]] = []
    for label, case in CASES.items():
        costs = [[cost(scene, case, count) for scene in scenes] for _ in range(runs)]
        rows.append((label, *map(median, zip(*costs, strict=True))))
        progress.step()
    for burst in BURST_SIZES:
        measured = [socket_costs(*kind, min(burst, kind[0] - 1), count, runs) for kind in kinds]
        rows.append((f"ping in, ack out via sockets, burst of {burst}", *map(median, measured)))
        progress.step()
    title = f"CPU time per datagram, µs: medians of {runs} runs of {count}"
    click.echo(Table(title, ("what", *columns), tuple(rows)).text())


if __name__ == "__main__":
    main()
