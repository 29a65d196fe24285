"""The command `python -m sims.interfaces`."""

import shutil
import sys

import click

from gossipgroups.formatting.text import counted
from sims.interfaces.rows import table
from sims.interfaces.section import run_section
from sims.interfaces.subjects import SECTIONS
from sims.interfaces.timing import SIZES, Extent
from sims.processes.cluster import WorkerFailed
from sims.processes.progress import Lines
from sims.scripts.catalogue import announce
from sims.scripts.command import LongCommand
from sims.scripts.extras import require

HELP = f"""Time each feature through each interface, beside a baseline, and print the ratios.

A ratio is ours divided by the baseline's, so lower is better. Every server is started on loopback.
The sections are {", ".join(SECTIONS)}. By default, all of them run except `summary`, which
repeats the main rows of others.
"""


def _check_prerequisites(name: str) -> None:
    for package in SECTIONS[name].packages:
        require(package)
    for program in SECTIONS[name].programs:
        if shutil.which(program) is None:
            raise click.ClickException(
                f"cannot run the section {name!r} without the program {program}; "
                f"install Debian's package {program}, or name only other sections"
            )


@click.command(cls=LongCommand, script="sims.interfaces", help=HELP, context_settings={"show_default": True})
@click.argument("names", nargs=-1, type=click.Choice(list(SECTIONS)), metavar="[SECTION]...")
@click.option("--size", type=click.Choice(SIZES), default="usual", help="Of groups, values and bursts.")
@click.option("--rounds", type=click.IntRange(1), default=5, help="Repetitions of each comparison.")
@click.option("--markdown", is_flag=True, help="Print the tables as Markdown.")
def main(names: tuple[str, ...], size: str, rounds: int, markdown: bool) -> None:
    """Run the benchmark and print the results."""
    if sys.platform != "linux":
        raise click.ClickException("this benchmark requires Linux, to read the CPU time of other processes")
    names = names or tuple(name for name in SECTIONS if name != "summary")
    announce("sims.interfaces", f"{counted(len(names), 'section')} at the {size} size")
    for name in names:
        _check_prerequisites(name)
    progress = Lines(len(names), "sections")
    failed = []
    for name in names:
        try:
            results = table(SECTIONS[name], run_section(name, Extent(size, rounds)))
        except WorkerFailed as error:
            click.echo(error, err=True)
            failed.append(name)
        else:
            click.echo(results.markdown() if markdown else results.text())
        progress.step()
    if failed:
        raise click.ClickException(f"cannot measure {', '.join(failed)}; the errors are above")


if __name__ == "__main__":
    main(prog_name="python -m sims.interfaces")
