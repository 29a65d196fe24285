"""The experiment runner and its command line.

An experiment consists of pure functions that produce cases, rows, tables and a plot. Rows are written as CSV
and read back before use, so the command shows the same results as the report, which has only the files.
Identical rows produce identical files.

`run.json` is written last. A folder without it contains an interrupted run and a journal of completed cases.
"""

import csv
import json
import platform
import shutil
import subprocess
import sys
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import AbstractContextManager, closing, nullcontext
from dataclasses import dataclass, field, replace
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

import gossipgroups
from gossipgroups.formatting.tables import Cell
from gossipgroups.formatting.text import counted
from gossipgroups.protocol import node
from gossipgroups.testing.sweep import Where, options, sweep
from sims.experiments.journal import (
    CASES,
    Journal,
    check_same,
    read_metadata,
    switch_journal,
    why_unverifiable,
)
from sims.experiments.plotting import finish
from sims.processes.progress import Progress, open_progress
from sims.scripts.catalogue import announce
from sims.scripts.command import as_typed, on_interrupt, resume_advice
from sims.scripts.extras import require
from sims.tables import Table

if TYPE_CHECKING:
    from matplotlib.figure import Figure

Row = Mapping[str, Cell]
"""One line of the CSV file. All rows of an experiment have the same columns."""

RESULTS = Path("results")
"""Default output folder, with one subfolder per experiment."""
ROWS, RUN, TABLES, PLOT = "rows.csv", "run.json", "tables.md", "plot.svg"
"""A run's output files: raw rows, metadata, tables and plot."""
MTIME_TOLERANCE = 2.0
"""Maximum difference in modification time between files of one installation, in seconds."""
RESUME = "Resume an interrupted run, skipping completed cases."
"""Help for `--resume`."""


class Unsupported(click.ClickException):
    """The experiment cannot run in this installation."""


@dataclass(frozen=True, slots=True)
class Scale:
    """How much of an experiment to run."""

    quick: bool
    """Whether to limit the run to about a minute on two cores, which gives only approximate results."""
    seed: int
    """The first seed; all others are derived from it."""
    options: Mapping[str, Any] = field(default_factory=dict)
    """Values of the experiment-specific options, by name."""
    repetitions: int | None = None
    """The maximum number of seeds per condition."""
    max_nodes: int | None = None
    """The size of the largest cluster to run."""

    def select(self, cases: Sequence[Any]) -> list[Any]:
        """Return the cases within the limits. Cases that differ only in `seed` repeat one condition."""
        selected = []
        seeds: Counter[str] = Counter()
        for case in cases:
            if self.max_nodes is not None and getattr(case, "nodes", 0) > self.max_nodes:
                continue
            if self.repetitions is not None:
                condition = _condition_of(case)
                seeds[condition] += 1
                if seeds[condition] > self.repetitions:
                    continue
            selected.append(case)
        return selected


def _condition_of(case: Any) -> str:
    has_seed = "seed" in getattr(case, "__dataclass_fields__", ())
    return repr(replace(case, seed=0) if has_seed else case)


def count_runs(cases: Sequence[Any]) -> list[int]:
    """Return the fewest and the most runs that any condition has."""
    runs = Counter(map(_condition_of, cases)).values()
    return [min(runs), max(runs)]


REPETITIONS = click.option(
    "--repetitions", type=click.IntRange(1), help="Run each condition with at most this many seeds."
)
MAX_NODES = click.option("--max-nodes", type=click.IntRange(1), help="Skip conditions with larger clusters.")


@dataclass(frozen=True, slots=True)
class Experiment:
    """An experiment. `run` must be a module-level function, so that worker processes can import it."""

    name: str
    """The module name."""
    title: str
    source: str
    """The source of the reference results."""
    cases: Callable[[Scale], Sequence[Any]]
    run: Callable[[Any], Sequence[Row]]
    tables: Callable[[Sequence[Row]], Sequence[Table]]
    plot: Callable[[Sequence[Row], Figure], str | None]
    """Draws labelled series without a legend. Returns their result in a sentence, which becomes the title."""
    about: str = ""
    """A description of the method, for `--help` and the report."""
    own_options: Sequence[click.Option] = ()
    """Options that only this experiment has. `cases` finds their values in `Scale.options`."""

    def carry_out(
        self, scale: Scale, where: Where, folder: Path, *, resume: bool = False, label: str = ""
    ) -> list[Row]:
        """Run all cases, and write `rows.csv`, `run.json`, `tables.md` and `plot.svg` into the folder.

        With `resume`, completed cases are skipped. A `label` enables the reports of progress. Raises
        `OtherRun` if the folder contains a different run, and `ValueError` for rows that would not survive
        a CSV round trip.
        """
        require("matplotlib")
        cases = scale.select(self.cases(scale))
        if not cases:
            raise click.ClickException(
                f"{self.name} has no condition with at most {scale.max_nodes} nodes; raise --max-nodes"
            )
        metadata = self._metadata(scale, cases)
        if label:
            announce(f"sims.experiments.{self.name}", f"{counted(len(cases), 'case')} of {label}")
        switch_journal(folder, metadata["command"], resume=resume)
        if resume and (folder / RUN).is_file() and not (folder / CASES).exists():
            check_same(folder / RUN, read_metadata(folder / RUN), metadata)
            return read_rows(folder / ROWS)
        folder.mkdir(parents=True, exist_ok=True)
        journal = Journal(folder, metadata, resume=resume)
        (folder / RUN).unlink(missing_ok=True)
        if label and journal.rows:
            click.echo(f"{label}: {len(journal.rows)} of {len(cases)} cases already completed", err=True)
        remaining = [index for index in range(len(cases)) if index not in journal.rows]
        with (
            open_progress(len(remaining), label) if label else nullcontext(Progress()) as progress,
            closing(sweep(self.run, [cases[index] for index in remaining], where)) as results,
        ):
            for index, found in zip(remaining, results, strict=True):
                for row in found:
                    check_row(row)
                journal.note(index, found)
                progress.step()
        write_rows(folder / ROWS, (row for index in range(len(cases)) for row in journal.rows[index]))
        rows = read_rows(folder / ROWS)
        (folder / TABLES).write_text("\n".join(table.markdown() for table in self.tables(rows)), "utf-8")
        self.save_plot(rows, folder / PLOT)
        metadata["seconds"] = round(journal.seconds, 1)
        unfinished = folder / f"{RUN}.new"
        unfinished.write_text(json.dumps(metadata, indent=1) + "\n", "utf-8")
        unfinished.replace(folder / RUN)
        journal.end()
        return rows

    def _metadata(self, scale: Scale, cases: Sequence[Any]) -> dict[str, Any]:
        _check_compiled()
        return {
            "experiment": self.name,
            "command": f"python -m sims.experiments.{self.name}"
            + (" --quick" if scale.quick else "")
            + (f" --seed {scale.seed}" if scale.seed else "")
            + (f" --repetitions {scale.repetitions}" if scale.repetitions else "")
            + (f" --max-nodes {scale.max_nodes}" if scale.max_nodes else "")
            + "".join(
                f" {word}"
                for option in self.own_options
                for word in as_typed(option, scale.options.get(str(option.name)))
            ),
            "version": gossipgroups.__version__,
            "commit": current_commit(),
            "python": platform.python_version(),
            "cases": len(cases),
            "runs_per_condition": count_runs(cases),
        }

    def draw(self, rows: Sequence[Row]) -> Figure:
        """Return the plot of these rows."""
        import matplotlib as mpl  # noqa: PLC0415  (slow to import, and --help does not need it)
        from matplotlib.figure import Figure  # noqa: PLC0415

        with mpl.rc_context({"font.size": 9.0}):
            figure = Figure(figsize=(9.0, 4.5), layout="constrained")
            finish(figure, self.plot(rows, figure) or self.title)
        return figure

    def save_plot(self, rows: Sequence[Row], path: Path) -> None:
        """Write the plot of these rows as SVG."""
        import matplotlib as mpl  # noqa: PLC0415  (see above)

        # A fixed salt and no date make the SVG reproducible.
        with mpl.rc_context({"svg.hashsalt": self.name, "font.size": 9.0}):
            self.draw(rows).savefig(path, format="svg", metadata={"Date": None})

    def command(self) -> click.Command:
        """Build this experiment's click command."""

        @click.command(self.name, help=f"{self.title}\n\n{self.about}\n\nCompared with: {self.source}")
        @click.option("--quick", is_flag=True, help="Use fewer, shorter runs for approximate results.")
        @click.option("--seed", type=click.IntRange(0), default=0, show_default=True, help="The first seed.")
        @click.option(
            "--out",
            type=click.Path(file_okay=False, path_type=Path),
            default=RESULTS,
            show_default=True,
            help="Output folder; each experiment writes its CSV file, tables and plot to a subfolder.",
        )
        @click.option("--resume", is_flag=True, help=RESUME)
        @REPETITIONS
        @MAX_NODES
        @options
        def command(
            *,
            quick: bool,
            seed: int,
            out: Path,
            resume: bool,
            repetitions: int | None,
            max_nodes: int | None,
            where: Where,
            **own: Any,
        ) -> None:
            folder = out / self.name
            scale = Scale(quick, seed, own, repetitions, max_nodes)
            with resumable(f"sims.experiments.{self.name}"):
                rows = self.carry_out(scale, where, folder, resume=resume, label=self.name)
            for table in self.tables(rows):
                click.echo(table.text())
            click.echo(describe_files(folder))

        command.params += self.own_options
        return command


def describe_files(folder: Path) -> str:
    """Say where a run's output is."""
    return f"{folder}: {ROWS}, {RUN}, {TABLES}, {PLOT}\nThe plot is {folder / PLOT}; open it in a browser."


def resumable(script: str) -> AbstractContextManager[None]:
    """After Ctrl-C, print the command that resumes the current one, or the reason why none can."""

    def advise() -> str:
        reason = why_unverifiable(current_commit())
        return f"The run cannot be resumed: {reason}." if reason else resume_advice(script, resume=True)

    return on_interrupt(advise)


def _check_compiled() -> None:
    """Raise `ClickException` if a compiled protocol module is older than its source."""
    for code in Path(node.__file__).parent.rglob("*.so"):
        source = code.with_name(f"{code.name.partition('.')[0]}.py")
        if source.stat().st_mtime > code.stat().st_mtime + MTIME_TOLERANCE:
            raise click.ClickException(
                f"{code} is older than its source; compile again, or delete all *.so files"
            )


def current_commit() -> str | None:
    """Return the current git commit, or `None` outside a checkout."""
    git = shutil.which("git")
    if git is None:
        return None
    result = subprocess.run(
        [git, "describe", "--always", "--dirty"],
        cwd=Path(__file__).parent,
        capture_output=True,
        text=True,
        check=False,
    )
    return result.stdout.strip() or None


def main(name: str) -> None:
    """Run an experiment's command line.

    The module is imported by name, because worker processes cannot import functions from `__main__`.
    """
    experiment: Experiment = import_module(f"sims.experiments.{name}").EXPERIMENT
    sys.exit(experiment.command().main(prog_name=f"python -m sims.experiments.{name}"))


def write_rows(path: Path, rows: Iterable[Row]) -> None:
    """Stream rows to a CSV file. Raises `ValueError` for rows that would not round-trip."""
    with path.open("w", encoding="utf-8", newline="") as file:
        writer: csv.DictWriter[str] | None = None
        for row in rows:
            if writer is None:
                writer = csv.DictWriter(file, list(row), lineterminator="\n")
                writer.writeheader()
            if list(row) != list(writer.fieldnames):
                raise ValueError(
                    f"a row has the columns {list(row)}, but the first had {list(writer.fieldnames)}"
                )
            check_row(row)
            writer.writerow(
                {key: int(cell) if cell is True or cell is False else cell for key, cell in row.items()}
            )


def check_row(row: Row) -> None:
    """Raise `ValueError` if a string would be read back as another type."""
    for column, cell in row.items():
        if isinstance(cell, str) and _cell(cell) != cell:
            raise ValueError(
                f"column {column!r} contains the string {cell!r}, which would be read back as "
                f"{_cell(cell)!r}: use a number or a different string"
            )


def read_rows(path: Path) -> list[Row]:
    """Read rows from CSV, parsing numbers and mapping empty cells to `None`."""
    with path.open(encoding="utf-8", newline="") as file:
        return [{key: _cell(value) for key, value in row.items()} for row in csv.DictReader(file)]


def _cell(text: str) -> Cell:
    if not text:
        return None
    for kind in (int, float):
        try:
            return kind(text)
        except ValueError:
            continue
    return text
