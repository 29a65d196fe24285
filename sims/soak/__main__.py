"""Run a cluster under sustained load and check for leaks.

Exits with status 0 only if nothing grew after the warm-up and all other checks passed.
"""

from __future__ import annotations

import sys
import time

import click
import trio

from gossipgroups.config import PRESETS
from gossipgroups.simulator.tables import Table
from sims.processes.cluster import WorkerFailed
from sims.processes.progress import open_progress
from sims.scripts.catalogue import announce
from sims.scripts.command import LongCommand
from sims.soak import real, virtual
from sims.soak.growth import MIN_SAMPLES

REAL_SAMPLES = 240
"""Maximum number of samples in a real-time soak test. Short runs take fewer, about one per second."""


@click.group(help=__doc__)
def main() -> None:
    """Run a soak test."""


@main.command("virtual", cls=LongCommand, script="sims.soak virtual")
@click.option("--hours", type=click.FloatRange(0, min_open=True), default=24.0, show_default=True)
@click.option("--nodes", type=click.IntRange(3), default=8, show_default=True)
@click.option(
    "--forget-after",
    type=click.FloatRange(0, min_open=True),
    default=3600.0,
    show_default=True,
    help="Tombstone lifetime in seconds.",
)
@click.option(
    "--loss", type=click.FloatRange(0, 0.5), default=0.01, show_default=True, help="Packet loss rate."
)
@click.option("--seed", type=click.IntRange(0), default=0, show_default=True)
def _virtual(hours: float, nodes: int, forget_after: float, loss: float, seed: int) -> None:
    """Run a soak test of a simulated cluster in virtual time."""
    every = min(120.0, hours * virtual.HOUR / MIN_SAMPLES)
    try:
        plan = virtual.Plan(hours, nodes, forget_after, every, loss, seed)
    except ValueError as error:
        raise click.UsageError(str(error)) from None
    announce("sims.soak virtual", f"{nodes} nodes for {hours:g} virtual hours")
    started_at = time.monotonic()
    soak = virtual.Soak(plan)
    with open_progress(plan.samples, "samples") as progress:
        soak.run(progress.step)
    _show(soak.tables(), soak.problems(), f"{hours:g} virtual hours", started_at)


@main.command("real", cls=LongCommand, script="sims.soak real")
@click.option("--minutes", type=click.FloatRange(0, min_open=True), default=20.0, show_default=True)
@click.option(
    "--rate",
    type=click.FloatRange(0, min_open=True),
    default=4.0,
    show_default=True,
    help="Joins and leaves per second.",
)
@click.option("--preset", type=click.Choice(sorted(PRESETS)), default="lan", show_default=True)
def _real(minutes: float, rate: float, preset: str) -> None:
    """Run a real-time soak test of an encrypted five-process cluster on loopback."""
    seconds = 60 * minutes
    plan = real.Plan(seconds, rate, max(seconds / REAL_SAMPLES, min(1.0, seconds / MIN_SAMPLES)), preset)
    announce("sims.soak real", f"five processes for {minutes:g} min")
    started_at = time.monotonic()
    failed: BaseException | None = None
    found: real.Result | None = None
    try:
        with open_progress(real.samples_of(plan)) as progress:
            found = trio.run(real.soak, plan, progress)
    except* WorkerFailed as failures:
        failed = failures
    if found is None:
        while isinstance(failed, BaseExceptionGroup):
            failed = failed.exceptions[0]
        raise click.ClickException(f"soak test aborted: {failed}")
    _show(found.tables(), found.problems(), f"{minutes:g} minutes", started_at)


def _show(tables: list[Table], problems: list[str], what: str, started_at: float) -> None:
    """Print the results and exit with the corresponding status."""
    for table in tables:
        click.echo(table.text())
    for problem in problems:
        click.echo(problem, err=True)
    click.echo(
        f"{what} in {time.monotonic() - started_at:,.0f} s: {'nothing grew' if not problems else 'not sound'}"
    )
    sys.exit(bool(problems))


if __name__ == "__main__":
    main()
