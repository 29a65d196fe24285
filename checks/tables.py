"""Copies tables from the output of tasks into the manual: `python -m checks.tables`.

`<!-- output of TASK -->` before a table marks it as generated. It is replaced by the table with the same
header in that task's output. `sims.report` writes the tables of the experiments that it covers.
"""

from __future__ import annotations

import re
from pathlib import Path

import click

from checks.task import OUTPUT, RESULTS

_TABLE = r"(?P<table>(?P<header>^\|.*\n)(?:^\|.*\n)+)"
MARKED_TABLE = re.compile(rf"(?P<marker>^<!-- output of (?P<task>[\w-]+) -->\n+){_TABLE}", re.MULTILINE)


def output_of(task: str) -> Path:
    """Return the file with a task's tables in Markdown. The tuning experiment prints them as plain text."""
    return RESULTS / "tuning" / "tables.md" if task == "experiment-tuning" else OUTPUT / f"{task}.log"


def filled(page: str) -> str:
    """Return the page with the new tables. A table stays if its task has no output yet."""

    def replace(old: re.Match[str]) -> str:
        output = output_of(old["task"])
        if not output.exists():
            return old[0]
        for new in re.finditer(_TABLE, output.read_text("utf-8"), re.MULTILINE):
            if new["header"] == old["header"]:
                return old["marker"] + new["table"]
        raise click.ClickException(
            f"cannot find a table with the header {old['header'].strip()!r} in {output}; "
            "give the table in the manual the header that the command prints"
        )

    return MARKED_TABLE.sub(replace, page)


@click.command(help=__doc__)
def main() -> None:
    for path in sorted(Path("docs").rglob("*.md")):
        old = path.read_text("utf-8")
        new = filled(old)
        if new != old:
            path.write_text(new, "utf-8")
            click.echo(f"{path}: rewritten; read the diff, and the text around it")


if __name__ == "__main__":
    main(prog_name="python -m checks.tables")
