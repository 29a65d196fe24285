"""Run five real processes under sustained load, and check for leaks.

Exits with status 0 only if nothing grew after the warm-up and all other checks passed.
"""

import sys
import time

import click
import trio

from gossipgroups.config import PRESETS
from sims.processes.cluster import WorkerFailed
from sims.processes.progress import open_progress
from sims.scripts.catalogue import announce
from sims.scripts.command import LongCommand
from sims.soak import real
from sims.soak.growth import MIN_SAMPLES
from sims.tables import Table

REAL_SAMPLES = 240
"""Maximum number of samples in a real-time soak test. Short runs take fewer, about one per second."""


@click.command(cls=LongCommand, script="sims.soak", help=__doc__)
@click.option("--minutes", type=click.FloatRange(0, min_open=True), default=20.0, show_default=True)
@click.option(
    "--rate",
    type=click.FloatRange(0, min_open=True),
    default=4.0,
    show_default=True,
    help="Joins and leaves per second.",
)
@click.option("--preset", type=click.Choice(sorted(PRESETS)), default="lan", show_default=True)
def main(minutes: float, rate: float, preset: str) -> None:
    """Run a real-time soak test of an encrypted five-process cluster on loopback."""
    seconds = 60 * minutes
    plan = real.Plan(seconds, rate, max(seconds / REAL_SAMPLES, min(1.0, seconds / MIN_SAMPLES)), preset)
    announce("sims.soak", f"five processes for {minutes:g} min")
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
