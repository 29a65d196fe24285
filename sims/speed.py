"""Benchmark of the simulator: `python -m sims.speed`."""

from __future__ import annotations

import cProfile
import pstats
import resource
import time
from pathlib import Path

import click

from gossipgroups.protocol.node import Node
from gossipgroups.simulator.tables import Table
from sims.engine import Simulation
from sims.measures.cluster import make_whole, start_nodes
from sims.processes.progress import Lines, Progress
from sims.scripts.catalogue import announce
from sims.scripts.command import LongCommand

ENGINE = (str(Path("sims", "engine")), str(Path("gossipgroups", "testing")))
"""Folders whose CPU time is attributed to the engine."""
REPORT_INTERVAL = 0.005
"""Virtual seconds between reports of progress. The start of a large cluster takes only a few."""
BUILT_IN = "~"
"""cProfile's file name for built-ins, which count as their caller unless they are compiled node methods."""


def start(nodes: int, progress: Progress | None = None) -> Simulation:
    """Start a cluster and run it until it converges."""
    simulation = Simulation(seed=1)

    def report(progress: Progress) -> None:
        progress.doing(f"starting {nodes:,} nodes, {simulation.sent:,} datagrams so far")
        simulation.after(REPORT_INTERVAL, report, progress)

    if progress is not None:
        report(progress)
    start_nodes(simulation, nodes)
    make_whole(simulation)
    return simulation


def engine_share(simulation: Simulation, seconds: float) -> float:
    """Profile an idle cluster and return the fraction of time spent in the engine."""
    profile = cProfile.Profile()
    profile.runcall(simulation.advance, seconds)
    engine = total = 0.0
    for (path, _, name), (_, _, own, _, callers) in pstats.Stats(profile).stats.items():  # type: ignore[attr-defined]
        total += own
        if path == BUILT_IN and Node.__name__ not in name:
            engine += sum(times[2] for (caller, *_), times in callers.items() if _is_engine(caller))
        elif _is_engine(path):
            engine += own
    return engine / total


def _is_engine(path: str) -> bool:
    return any(folder in path for folder in ENGINE)


@click.command(
    cls=LongCommand,
    script="sims.speed",
    help="Measure the startup time of a large cluster and the simulation speed of an idle cluster relative "
    "to real time.",
)
@click.option(
    "--large", type=click.IntRange(2), default=1000, show_default=True, help="Size of the large cluster."
)
@click.option(
    "--nodes", type=click.IntRange(2), default=128, show_default=True, help="Size of the idle cluster."
)
@click.option(
    "--seconds",
    type=click.FloatRange(1),
    default=60.0,
    show_default=True,
    help="Virtual seconds to run idle.",
)
def main(large: int, nodes: int, seconds: float) -> None:
    """Run the benchmark and print the results."""
    announce("sims.speed", f"{nodes:,} idle nodes, and then a start of {large:,}")
    progress = Lines(2, "idle cluster")
    started_at = time.process_time()
    simulation = start(nodes)
    idle, sent = time.process_time(), simulation.sent
    simulation.advance(seconds)
    spent, datagrams = time.process_time() - idle, simulation.sent - sent
    progress.step()
    fraction = engine_share(simulation, seconds / 4)
    whole = time.process_time()
    simulation = start(large, progress)
    started = time.process_time() - whole
    mebibytes = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024
    rows = (
        (f"startup of {nodes} nodes, CPU s", idle - started_at),
        (f"{nodes} idle nodes, times faster than real time", seconds / spent),
        ("CPU time per datagram, µs", 1e6 * spent / datagrams),
        ("fraction of time in the engine", fraction),
        (f"startup of {large} nodes, CPU s", started),
        (f"datagrams during that startup ({simulation.now:.2f} s of virtual time)", simulation.sent),
        ("peak memory, MiB", mebibytes),
    )
    click.echo(Table("Simulator speed on one core", ("metric", "value"), rows).text())


if __name__ == "__main__":
    main()
