"""Replay a schedule from a file or a `sims.explore` seed, and print its trace.

    \b
    python -m sims.replay broken-17.json
    python -m sims.replay --seed 17 --no-datagrams

Exits with status 1 on an invariant violation.
"""

import sys
from dataclasses import asdict
from pathlib import Path

import click

from gossipgroups.cli.simulate.reading import read_text
from gossipgroups.config import Config
from gossipgroups.errors import InvalidValue
from gossipgroups.settings.parsing import format_field
from sims.engine import Trace
from sims.schedules import LARGE_SHARE, BadDocument, Schedule, draw, draw_fleet, load
from sims.schedules.schedule import begin, finish

MAX_FILE_BYTES = 64_000_000


@click.command(help=__doc__)
@click.argument("file", required=False, type=click.Path(exists=True, dir_okay=False, path_type=Path))
@click.option(
    "--seed", type=click.IntRange(0), help="Generate the schedule from this seed instead of a file."
)
@click.option(
    "--large-share",
    type=click.FloatRange(0, 1),
    default=LARGE_SHARE,
    show_default=True,
    help="The value that was passed to sims.explore.",
)
@click.option("--fleet", is_flag=True, help="The seed is from sims.explore --fleet.")
@click.option("--datagrams/--no-datagrams", default=True, help="Include datagrams in the trace.")
def main(
    file: Path | None, seed: int | None, large_share: float, datagrams: bool, fleet: bool = False
) -> None:
    """Replay the schedule and print the result."""
    schedule = _schedule(file, seed, large_share, fleet)
    click.echo(_timing(schedule.node_config), err=True)
    try:
        world = begin(schedule, [Trace(sys.stdout, datagrams=datagrams)])
        finish(schedule, world)
    except Exception as error:
        click.echo(f"broken: {type(error).__name__}: {error}")
        sys.exit(1)
    reports = world.checks.tally["settled reports"]
    click.echo(
        f"quiescent after {world.simulation.now:.3f} s; {reports:,} convergence reports checked; trace "
        f"{world.simulation.trace_hash}"
    )


def _timing(config: Config) -> str:
    """Describe how a schedule's settings differ from the default of real programs."""
    lan = asdict(Config.lan())
    differences = [
        f"{name}={format_field(value)} (lan: {format_field(lan[name])})"
        for name, value in asdict(config).items()
        if value != lan[name]
    ]
    return "config: the lan preset" + (f", but {', '.join(differences)}" if differences else "")


def _schedule(file: Path | None, seed: int | None, large_share: float, fleet: bool) -> Schedule:
    if (file is None) == (seed is None):
        raise click.UsageError("specify either a file or --seed")
    if file is None:
        assert seed is not None
        return draw_fleet(seed) if fleet else draw(seed, large_share)
    try:
        return load(read_text(file, MAX_FILE_BYTES))
    except (BadDocument, InvalidValue) as error:
        raise click.ClickException(f"{file}: {error}") from None


if __name__ == "__main__":
    main()
