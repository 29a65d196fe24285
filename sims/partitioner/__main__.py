"""Measure tooz partitioners in real processes, through any tooz URL.

Exits with status 0 only if every hash ring converged and tooz raised no error.
"""

from __future__ import annotations

import random
import sys
from collections.abc import Awaitable, Callable
from contextlib import ExitStack

import click
import trio

from sims.partitioner.measure import CHANGE_SECONDS, Result, churn, failover
from sims.partitioner.seed import running_seed
from sims.processes.progress import Progress, open_progress
from sims.scripts.extras import require

Measure = Callable[[str, Progress], Awaitable[Result]]


@click.group(help=__doc__)
def main() -> None:
    """Measure tooz partitioners."""


_url = click.option("--url", help="A tooz URL.  [default: gossip:// with a temporary seed node]")
_poll = click.option(
    "--poll",
    type=click.FloatRange(0, min_open=True),
    default=0.5,
    show_default=True,
    help="Seconds between run_watchers calls.",
)
_seed = click.option("--seed", type=int, default=1, show_default=True, help="Random seed for the scenario.")


@main.command("failover")
@click.option(
    "--runs", type=click.IntRange(1), default=20, show_default=True, help="Number of times to kill a member."
)
@_url
@_poll
@_seed
def _failover(runs: int, url: str | None, poll: float, seed: int) -> None:
    """Kill one of three members and time how long the others take to own every partition."""
    _measure(url, runs, lambda url, progress: failover(url, poll, runs, random.Random(seed), progress))


@main.command("churn")
@click.option(
    "--seconds",
    type=click.FloatRange(0, min_open=True),
    default=60.0,
    show_default=True,
    help="Duration of the churn, in seconds.",
)
@_url
@_poll
@_seed
def _churn(seconds: float, url: str | None, poll: float, seed: int) -> None:
    """Start, stop and kill members at random, then check every hash ring."""
    steps = round(seconds / CHANGE_SECONDS)
    _measure(url, steps, lambda url, progress: churn(url, poll, seconds, random.Random(seed), progress))


def _measure(url: str | None, steps: int, measure: Measure) -> None:
    require("tooz")
    with ExitStack() as stack:
        url = url or f"gossip://{stack.enter_context(running_seed())}"
        progress = stack.enter_context(open_progress(steps))
        found = trio.run(measure, url, progress)
    click.echo(found.table.text())
    for problem in found.problems:
        click.echo(problem, err=True)
    sys.exit(bool(found.problems))


if __name__ == "__main__":
    main()
