"""Measure the named figures again, and write their tables into the manual.

An experiment runs with the command that its page in docs/results shows, and so do the comparisons with Serf
and kinship. The names that are not experiments are those of the markers `<!-- output of NAME -->`, whose
tables are replaced by the printed ones with the same header.
"""

import json
import re
import shlex
import subprocess
import sys
from pathlib import Path

import click

from sims.experiments import NAMES
from sims.report.document import page_of
from tests.tools import peer_tables

DOCS = Path("docs")
INDEX = DOCS / "results.md"
OTHER_LIBRARIES = DOCS / "results" / "other-libraries.md"
OUTPUT = Path("build/figures")
FEATURES = ("start", "footprint", "calls", "server", "simulation")
"""The sections of `sims.interfaces` that the manual shows besides its summary."""

_TABLE = r"(?P<table>(?P<header>^\|.*\n)(?:^\|.*\n)+)"
MARKED_TABLE = re.compile(rf"(?P<marker>^<!-- output of (?P<name>[\w-]+) -->\n+){_TABLE}", re.MULTILINE)


def _run(*arguments: str | Path, is_captured: bool = False) -> str:
    """Run `python -m`, and return its output if that is captured."""
    line = shlex.join(["python", "-m", *map(str, arguments)])
    click.echo(f"$ {line}")
    stdout = subprocess.PIPE if is_captured else None
    result = subprocess.run([sys.executable, "-m", *arguments], stdout=stdout, encoding="utf-8", check=False)
    output = result.stdout or ""
    click.echo(output, nl=False)
    if result.returncode != 0:
        raise click.ClickException(
            f"`{line}` exited with status {result.returncode}; its tables are unchanged"
        )
    return output


def _measure_peers(name: str) -> str:
    output = _run(*published_arguments(name, OTHER_LIBRARIES), "--json", is_captured=True)
    return "\n".join(table.markdown() for table in peer_tables.tables(json.loads(output)))


MEASUREMENTS = {
    "calling": lambda: _run("sims.calling", "--markdown", is_captured=True),
    "features": lambda: _run("sims.interfaces", *FEATURES, "--markdown", is_captured=True),
    "interfaces": lambda: _run("sims.interfaces", "summary", "--markdown", is_captured=True),
    "peers": lambda: _measure_peers("peers"),
    "peers-80ms": lambda: _measure_peers("peers-80ms"),
    "repairs": lambda: _run("sims.repair", "--markdown", is_captured=True),
}
"""The function that returns the tables of each marker, in Markdown."""


def published_arguments(name: str, page: Path) -> list[str]:
    """Return what follows `python -m` in the command with which a page's tables for `name` were made."""
    text = page.read_text("utf-8").replace("\\\n", " ")
    marker = f"<!-- (?:tables:|command of) {name}(?:, only [0-9]+)? -->"
    command = re.search(rf"^{marker}\s+```sh\npython -m (.*)$", text, re.MULTILINE)
    if command is None:
        raise click.ClickException(
            f"cannot find the command of {name} in {page}; put it in a block after its marker"
        )
    return shlex.split(command[1])


def filled(page: str, name: str, output: str) -> str:
    """Return the page with the tables of the markers for `name` replaced by those in `output`."""
    new_tables = {table["header"]: table["table"] for table in re.finditer(_TABLE, output, re.MULTILINE)}

    def replace(old: re.Match[str]) -> str:
        if old["name"] != name:
            return old[0]
        if old["header"] not in new_tables:
            raise click.ClickException(
                f"cannot find a table with the header {old['header'].strip()!r} in the output of {name}; "
                "give the table in the manual the header that the command prints"
            )
        return old["marker"] + new_tables[old["header"]]

    return MARKED_TABLE.sub(replace, page)


def _publish_experiment(name: str) -> None:
    # A folder of its own keeps the older results of other experiments out of the manual.
    results = OUTPUT / name
    _run(*published_arguments(name, page_of(INDEX, name)), "--out", results)
    _run("sims.report", "--results", results, "--document", INDEX)


def _publish_measurement(name: str) -> None:
    output = MEASUREMENTS[name]()
    for path in sorted(DOCS.rglob("*.md")):
        old = path.read_text("utf-8")
        new = filled(old, name, output)
        if new != old:
            path.write_text(new, "utf-8")


@click.command(help=__doc__, epilog=f"Names: {', '.join([*NAMES, *MEASUREMENTS])}.")
@click.argument(
    "names", nargs=-1, required=True, type=click.Choice([*NAMES, *MEASUREMENTS]), metavar="NAME..."
)
def main(names: tuple[str, ...]) -> None:
    for name in names:
        if name in MEASUREMENTS:
            _publish_measurement(name)
        else:
            _publish_experiment(name)
    click.echo("Read `git diff docs`, and update the versions and figures in the text around the tables.")


if __name__ == "__main__":
    main(prog_name="tox -e figures --")
