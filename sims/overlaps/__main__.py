"""Prints for how long jobs run twice, and for how long they are idle, under each kind of fault.

Each worker has a host of its own, and offers one single job and twelve shards with default settings. A cell
has the seconds of the unit that fared worst in any run, as "twice / idle". "waits" means that a unit was
still idle at the end.
"""

import logging

import click
import trio

from sims.overlaps.faults import FAULTS, RECOVERY, Fault
from sims.overlaps.fleet import Figures, Fleet, named, play
from sims.scripts.catalogue import announce
from sims.scripts.command import LongCommand


def measure(fault: Fault, workers: int, seed: int) -> Figures:
    """Play a fault once."""

    async def scene(fleet: Fleet) -> Figures:
        await fault.apply(fleet, fleet.workers()[: fault.size(workers)])
        await trio.sleep(RECOVERY)
        return fleet.figures()

    return play(scene, named("w", workers), seed=seed)


def cell(fault: Fault, workers: int, runs: int) -> str:
    """Return the worst figures of several runs, or nothing if the fault does not apply."""
    if not fault.size(workers):
        return ""
    found = [measure(fault, workers, seed) for seed in range(1, runs + 1)]
    idle = "waits" if any(one.is_stuck for one in found) else f"{max(one.idle for one in found):.1f}"
    return f"{max(one.twice for one in found):.1f} / {idle}"


@click.command(cls=LongCommand, script="sims.overlaps", help=__doc__)
@click.option(
    "--workers",
    "sizes",
    type=click.IntRange(2, 50),
    multiple=True,
    default=(2, 3, 5, 12),
    show_default=True,
    help="A size of the cluster. Repeat it for several.",
)
@click.option("--runs", type=click.IntRange(1), default=2, show_default=True, help="Runs for each cell.")
def main(sizes: tuple[int, ...], runs: int) -> None:
    announce("sims.overlaps", f"{len(FAULTS)} faults at {len(sizes)} size(s), {runs} time(s) each")
    logging.getLogger("gossipgroups").setLevel(logging.CRITICAL)
    click.echo(f"| fault | {' | '.join(f'{size} workers' for size in sizes)} |")
    click.echo("|---|" + "--:|" * len(sizes))
    for name, fault in FAULTS.items():
        click.echo(f"| {name} | {' | '.join(cell(fault, size, runs) for size in sizes)} |")


if __name__ == "__main__":
    main(prog_name="python -m sims.overlaps")
