"""Measure the time and the bytes of repairs between prepared replicas, in virtual time.

With --search, run random cases instead, and exit with status 1 if one of them does not converge.
"""

import sys
from dataclasses import replace
from math import inf

import click

from gossipgroups.formatting.text import counted
from gossipgroups.testing.sweep import Where, options, sweep
from sims.repair.cases import Case, draw
from sims.repair.run import Outcome, run
from sims.tables import Table

DIFFERENCES = {
    "200 of 200 updated": Case(200, 200, capability_bytes=500),
    "1,000 of 1,000 updated": Case(1000, 1000, capability_bytes=500),
    "the same, after a cut of 15 s": Case(1000, 1000, capability_bytes=500, cut=15),
    "1,000 of 1,000 left": Case(1000, 1000, ("leave",), capability_bytes=500),
    "10,000 of 10,000 updated": Case(10_000, 10_000, capability_bytes=500),
    "200 of 20,000 updated": Case(20_000, 200, capability_bytes=500),
    "3,000 small members joined": Case(3000, 3000, ("join",)),
    "3,000 small members updated": Case(3000, 3000),
    "1,500 groups created and joined": Case(1500, 1500, ("join",), capability_bytes=50, has_own_groups=True),
    "one of 8 nodes missed 200 updates": Case(200, 200, writers="first", capability_bytes=500, nodes=8),
}
LINES = ("steady", "300 ms", "short queue")


@click.command(help=__doc__)
@click.option("--search", type=click.IntRange(1), metavar="COUNT", help="Run this many random cases.")
@click.option("--first-seed", type=click.IntRange(0), default=1, show_default=True)
@click.option("--runs", type=click.IntRange(1), default=1, show_default=True, help="Runs per table cell.")
@click.option("--markdown", is_flag=True, help="Print the table as Markdown.")
@options
def main(search: int | None, first_seed: int, runs: int, markdown: bool, where: Where) -> None:
    """Print the table, or the cases that fail."""
    if search is None:
        table = _measure(range(first_seed, first_seed + runs), where)
        click.echo(table.markdown() if markdown else table.text())
    elif _search(range(first_seed, first_seed + search), where):
        sys.exit(1)


def _measure(seeds: range, where: Where) -> Table:
    cases = [
        replace(case, line=line, seed=seed)
        for case in DIFFERENCES.values()
        for line in LINES
        for seed in seeds
    ]
    outcomes = iter(list(sweep(run, cases, where)))
    rows: list[tuple[str | int, ...]] = []
    for name in DIFFERENCES:
        cells = [[next(outcomes) for _ in seeds] for _ in LINES]
        kilobytes = round(cells[0][0].difference / 1000)
        rows.append((name, kilobytes, *map(_describe, cells)))
    title = f"Seconds, and bytes sent per byte of difference: the worst of {counted(len(seeds), 'run')}"
    return Table(title, ("difference", "kB", *LINES), tuple(rows))


def _describe(outcomes: list[Outcome]) -> str:
    seconds = max(outcome.seconds for outcome in outcomes)
    ratio = max(outcome.sent_bytes / outcome.difference for outcome in outcomes)
    return "stalled" if seconds == inf else f"{seconds:.1f} s, {ratio:.1f}"


def _search(seeds: range, where: Where) -> int:
    """Print each case that stalls or ends with wrong members, and return their number."""
    cases = [draw(seed) for seed in seeds]
    failures = 0
    for case, outcome in zip(cases, sweep(run, cases, where), strict=True):
        if not outcome.is_repaired:
            failures += 1
            click.echo(f"{case}: {outcome}")
    click.echo(f"{failures:,} of {counted(len(cases), 'case')} did not converge")
    return failures


if __name__ == "__main__":
    main()
