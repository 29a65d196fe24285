"""Run coordinators under persistent faults for days of virtual time, then check that they recover.

Runs the named fault conditions, or all of them. Exits with status 1 if an exception occurs, if memory,
traffic or the log rate grows, or if recovery is slow.
"""

import sys

import click

from gossipgroups.formatting.tables import Cell
from gossipgroups.formatting.text import counted
from gossipgroups.testing.sweep import Where, options, sweep
from sims.endurance.conditions import CONDITIONS
from sims.endurance.memory import BYTES
from sims.endurance.run import Plan
from sims.endurance.verdicts import Result, endure
from sims.processes.progress import open_progress
from sims.scripts.catalogue import announce
from sims.scripts.command import LongCommand, on_interrupt, resume_advice
from sims.tables import Table

COLUMNS = ("condition", "KiB", "datagrams", "log lines", "recovery, s", "CPU, s", "verdict")
NOTE = (
    "Memory, datagrams and log lines are cluster totals for the middle and last thirds of the run. Recovery "
    "times are for a brief fault and a long one."
)


@click.command(
    cls=LongCommand, script="sims.endurance", help=__doc__, epilog=f"Conditions: {', '.join(CONDITIONS)}."
)
@click.argument("conditions", nargs=-1, type=click.Choice(list(CONDITIONS)), metavar="[CONDITION]...")
@click.option("--hours", default=72.0, show_default=True, help="Virtual duration of each fault.")
@click.option("--nodes", type=click.IntRange(3), default=3, show_default=True)
@click.option(
    "--slowdown",
    type=click.FloatRange(1, 100),
    default=20.0,
    show_default=True,
    help="Factor by which to lengthen the lan preset's timers, to save CPU time. 1 leaves them unchanged.",
)
@click.option("--seed", type=click.IntRange(0), default=0, show_default=True)
@options
def main(
    conditions: tuple[str, ...], hours: float, nodes: int, slowdown: float, seed: int, where: Where
) -> None:
    """Run the fault conditions and print the results."""
    try:
        plans = [Plan(condition, hours, nodes, slowdown, seed) for condition in conditions or CONDITIONS]
    except ValueError as error:
        raise click.UsageError(str(error)) from None
    rows: list[tuple[Cell, ...]] = []
    failed = 0
    announce("sims.endurance", f"{counted(len(plans), 'condition')} for {hours:g} virtual hours each")

    def advise() -> str:
        return resume_advice("sims.endurance", conditions=[plan.condition for plan in plans[len(rows) :]])

    with on_interrupt(advise), open_progress(len(plans), "conditions") as progress:
        for result in sweep(endure, plans, where):
            failures = list(result.failures())
            for verdict, explanation in failures:
                click.echo(f"{result.plan.condition}: {verdict}: {explanation}", err=True)
            failed += bool(failures)
            rows.append((*_figures(result), f"FAILED: {', '.join(dict(failures))}" if failures else "passed"))
            progress.step()
    title = f"{nodes} nodes, {hours:g} virtual hours, lan preset with a slowdown of {slowdown:g}, seed {seed}"
    click.echo(Table(title, COLUMNS, tuple(rows), NOTE).text())
    click.echo(f"{len(plans) - failed} of {len(plans)} conditions passed")
    sys.exit(1 if failed else 0)


def _figures(result: Result) -> tuple[Cell, ...]:
    kib = [
        sum(size for name, size in sample.items() if name.endswith(f" {BYTES}")) / 1024
        for sample in result.lasting.memory
    ]
    return (
        result.plan.condition,
        f"{kib[len(kib) * 2 // 3 - 1]:.0f} / {kib[-1]:.0f}" if kib else "",
        *(f"{result.third(1)[name]:,} / {result.third(2)[name]:,}" for name in ("datagrams", "lines")),
        f"{result.brief.recovery:.1f} / {result.lasting.recovery:.1f}",
        result.cpu_seconds,
    )


if __name__ == "__main__":
    main()
