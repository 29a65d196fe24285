"""The command `python -m sims.report`: writes the HTML page, or the tables of a document."""

from pathlib import Path

import click

from sims.experiments import NAMES
from sims.experiments.experiment import RESULTS
from sims.report.document import update
from sims.report.page import page
from sims.report.removed import REMOVED
from sims.report.results import find


@click.command(help="Write an HTML page with the tables and plots of all completed experiments.")
@click.option(
    "--results",
    type=click.Path(file_okay=False, path_type=Path),
    default=RESULTS,
    show_default=True,
    help="The folder with the experiments' results.",
)
@click.option(
    "--out",
    type=click.Path(dir_okay=False, path_type=Path),
    help="Output file.  [default: report.html, unless --document is given]",
)
@click.option(
    "--document",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    help="Put the tables between the markers of this Markdown document, such as results.md, "
    "or of its pages, results/NAME.md.",
)
def main(results: Path, out: Path | None, document: Path | None) -> None:
    """Write the page, the document, or both."""
    if out is not None and not out.parent.is_dir():
        raise click.BadParameter(
            f"{str(out)!r}: folder {str(out.parent)!r} does not exist", param_hint="'--out'"
        )
    found, missing = find(results, (*NAMES, *REMOVED))
    summary = f"{len(found)} of {len(found) + len(missing)} experiments"
    for result in missing:
        click.echo(f"{result.name}: {result.why}; {result.command}", err=True)
    if document is not None:
        update(document, found)
        click.echo(f"{document}: {summary}")
    if document is None or out is not None:
        out = out or Path("report.html")
        out.write_text(page(found, missing), "utf-8")
        click.echo(f"{out}: {summary}")


if __name__ == "__main__":
    main(prog_name="python -m sims.report")
