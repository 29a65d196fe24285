"""The command `python -m sims.peers`."""

import json
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable
from typing import Any

import click
import trio

from gossipgroups.cli.simulate.values import fraction
from gossipgroups.errors import InvalidValue, first_exception
from gossipgroups.formatting.text import counted
from gossipgroups.settings.parsing import parse_duration
from sims.peers.phases import PHASES, Options, Samples, measure, steps
from sims.peers.report import Report, pool
from sims.peers.systems import PEERS, System, find
from sims.peers.versions import UnusableVersion, open_versions
from sims.processes.cluster import WorkerFailed
from sims.processes.namespaces import unavailable_reason
from sims.processes.progress import open_progress
from sims.scripts.catalogue import announce
from sims.scripts.command import LongCommand

HELP = """Compare gossipgroups with Serf and kinship, with one node per process.

A peer that is not installed is skipped. Lost machines and traffic are measured only with network namespaces,
which require root and iproute2.
"""
SECONDS = click.FloatRange(0, 86_400, min_open=True)


def _interpreter(_context: click.Context, _option: click.Parameter, value: str | None) -> str:
    path = shutil.which(os.path.expanduser(value or sys.executable))
    if path is None:
        raise click.BadParameter(f"{value!r} is not an executable; name one such as VENV/bin/python")
    return os.path.abspath(path)  # resolving symbolic links would leave the virtual environment


def _parsed(parse: Callable[[str], float]) -> Callable[[click.Context, click.Parameter, str], float]:
    def callback(_context: click.Context, _option: click.Parameter, value: str) -> float:
        try:
            return parse(value)
        except InvalidValue as error:
            raise click.BadParameter(str(error)) from None

    return callback


@click.command(cls=LongCommand, script="sims.peers", help=HELP, context_settings={"show_default": True})
@click.option("--nodes", type=click.IntRange(2, 64), default=16, help="Processes per system.")
@click.option("--rounds", type=click.IntRange(1, 1000), default=5, help="Repetitions of each timed phase.")
@click.option(
    "--phase",
    "phases",
    type=click.Choice(PHASES),
    multiple=True,
    default=PHASES,
    help="Run only this phase; repeatable. A join is timed after each leave, kill or loss. "
    "The goal for query needs kill.",
)
@click.option(
    "--skip", type=click.Choice(PEERS), multiple=True, help="Leave out an installed peer; repeatable."
)
@click.option(
    "--kinship-python",
    metavar="PATH",
    callback=_interpreter,
    help="The interpreter that has kinship installed.  [default: this one]",
)
@click.option(
    "--compare",
    metavar="FOLDER|REVISION",
    multiple=True,
    help="Also run the gossipgroups of this checkout or git revision; repeatable.",
)
@click.option("--drain", type=SECONDS, default=10.0, help="Seconds of rest before idle cost and broadcasts.")
@click.option("--window", type=SECONDS, default=60.0, help="Seconds over which idle cost is measured.")
@click.option(
    "--hold",
    "holds",
    type=click.IntRange(1, 3600),
    multiple=True,
    default=(5, 10, 20),
    help="Seconds for which an application holds the GIL; repeatable.",
)
@click.option("--limit", type=SECONDS, default=30.0, help="Seconds after which a change counts as missed.")
@click.option(
    "--round-trip",
    default="0",
    metavar="TIME",
    callback=_parsed(lambda text: parse_duration(text, "the round trip")),
    help="Latency between any two hosts, such as 80ms. The phase congested needs this or --loss.",
)
@click.option(
    "--loss",
    default="0",
    metavar="FRACTION",
    callback=_parsed(lambda text: fraction(text, "the loss")),
    help="Packets that are lost in each direction, such as 2%.",
)
@click.option("--upload", type=SECONDS, default=150.0, help="Seconds for which the congested member uploads.")
@click.option("--runs", type=click.IntRange(1, 100), default=1, help="Repetitions with new clusters.")
@click.option("--loopback", is_flag=True, help="Do not use network namespaces.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON, with every sample.")
@click.option("--markdown", is_flag=True, help="Print the table as Markdown.")
def main(
    *,
    skip: tuple[str, ...],
    kinship_python: str,
    compare: tuple[str, ...],
    loopback: bool,
    as_json: bool,
    markdown: bool,
    **extent: Any,
) -> None:
    """Run the benchmark and print the results."""
    if as_json and markdown:
        raise click.UsageError("--json and --markdown are different output formats; choose one")
    if sys.platform != "linux":
        raise click.ClickException("this benchmark requires Linux, because it reads /proc")
    systems, skipped = find(tuple(peer for peer in PEERS if peer not in skip), kinship_python)
    reason = "--loopback was given" if loopback else unavailable_reason()
    if extent["round_trip"] or extent["loss"]:
        if reason is not None:
            raise click.ClickException(f"cannot add latency or loss without network namespaces: {reason}")
    elif extent["phases"] == ("congested",):
        raise click.UsageError("--phase congested needs slow links; add --round-trip 80ms")
    else:
        extent["phases"] = tuple(phase for phase in extent["phases"] if phase != "congested")
    if reason is not None:
        skipped["lost machines and traffic"] = reason
        extent["phases"] = tuple(phase for phase in extent["phases"] if phase != "lost")
        if not extent["phases"]:
            raise click.ClickException(f"cannot measure lost machines: {reason}")
    announce(
        "sims.peers", f"{counted(extent['rounds'], 'round')} with {extent['nodes']} processes per system"
    )
    for what, why in skipped.items():
        click.echo(f"skipping {what}: {why}", err=True)
    options = Options(**extent, isolated=reason is None)
    try:
        with open_versions(compare) as versions:
            systems[1:1] = versions
            load = os.getloadavg()[0]
            runs = [_run(systems, options) for _ in range(options.runs)]
    except UnusableVersion as error:
        raise click.BadParameter(str(error), param_hint="--compare") from None
    report = Report(systems, skipped, options, pool(runs), (load, os.getloadavg()[0]), runs)
    if as_json:
        click.echo(json.dumps(report.as_object()))
    elif markdown:
        click.echo(report.table().markdown(), nl=False)
    else:
        click.echo(report.table().text(), nl=False)


def _run(systems: list[System], options: Options) -> Samples:
    try:
        outcome = trio.run(_measure_until_signal, systems, options)
    except Exception as raised:
        error = first_exception(raised)
        if isinstance(error, WorkerFailed | OSError | subprocess.CalledProcessError):
            raise click.ClickException(f"benchmark aborted: {error}") from None
        raise
    if isinstance(outcome, int):
        click.echo(f"benchmark interrupted by {signal.Signals(outcome).name}", err=True)
        sys.exit(128 + outcome)
    return outcome


async def _measure_until_signal(systems: list[System], options: Options) -> Samples | int:
    """Return the samples, or the signal that ended the run. Further signals cannot interrupt the cleanup."""
    outcomes: list[Samples | int] = []
    with (
        trio.open_signal_receiver(signal.SIGINT, signal.SIGTERM, signal.SIGHUP) as signals,
        open_progress(len(steps(options))) as progress,
    ):

        async def cancel_on_signal() -> None:
            async for number in signals:
                outcomes.append(number)
                measuring.cancel()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(cancel_on_signal)
            with trio.CancelScope() as measuring:
                outcomes.append(await measure(systems, options, progress))
            nursery.cancel_scope.cancel()
    return outcomes[0]


if __name__ == "__main__":
    main(prog_name="python -m sims.peers")
