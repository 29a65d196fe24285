"""Reads experiment runs from a results folder.

A run is complete only if it has a `run.json`, which is written last.
"""

import json
import shlex
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import click

from gossipgroups.formatting.text import counted
from sims.experiments import load
from sims.experiments.experiment import (
    PLOT,
    RESULTS,
    ROWS,
    RUN,
    TABLES,
    Experiment,
    current_commit,
    read_rows,
)
from sims.experiments.journal import CASES, read_header, why_unverifiable
from sims.report.removed import REMOVED, Removed, read_tables
from sims.tables import Table

INTERRUPTED = "interrupted"


@dataclass(frozen=True, slots=True)
class Found:
    """One run of one experiment."""

    experiment: Experiment | Removed
    command: str
    facts: str
    """Version, numbers of cases and runs, and time taken, as one line."""
    tables: tuple[Table, ...]
    plot: bytes


@dataclass(frozen=True, slots=True)
class Missing:
    """An experiment without a complete run."""

    name: str
    why: str
    command: str
    """The command that produces the missing results."""


def find(folder: Path, names: Sequence[str]) -> tuple[list[Found], list[Missing]]:
    """Return the complete and the missing runs of the named experiments. Raises `ClickException`.

    A removed experiment is never missing, because no command could run it.
    """
    found: list[Found] = []
    missing: list[Missing] = []
    for name in names:
        run_folder = folder / name
        if (run_folder / RUN).is_file():
            found.append(_read(REMOVED.get(name) or load(name), run_folder))
        elif name not in REMOVED:
            missing.append(_missing(name, folder))
    return found, missing


def _missing(name: str, folder: Path) -> Missing:
    """An interrupted run keeps its options, and resumes if the code is provably the same."""
    journal = folder / name / CASES
    header = read_header(journal)
    command = header.get("command", f"python -m sims.experiments.{name}")
    if folder != RESULTS:
        command += f" --out {shlex.quote(str(folder))}"
    if not why_unverifiable(header.get("commit")) and header["commit"] == current_commit():
        command += " --resume"
    return Missing(name, INTERRUPTED if journal.is_file() else "not run", command)


def _read(experiment: Experiment | Removed, run_folder: Path) -> Found:
    try:
        run = json.loads((run_folder / RUN).read_text("utf-8"))
        if isinstance(experiment, Removed):
            tables: Sequence[Table] = read_tables((run_folder / TABLES).read_text("utf-8"))
        else:
            tables = experiment.tables(read_rows(run_folder / ROWS))
        return Found(experiment, run["command"], _facts(run), tuple(tables), (run_folder / PLOT).read_bytes())
    except (OSError, KeyError, ValueError, TypeError) as error:
        if isinstance(experiment, Removed):
            advice = "Restore that folder, or move it away"
        else:
            advice = f"Run it again: python -m sims.experiments.{experiment.name}"
        raise click.ClickException(
            f"cannot read the results in {run_folder} ({type(error).__name__}: {error}). {advice}"
        ) from error


def _facts(run: dict[str, Any]) -> str:
    seconds = run["seconds"]
    took = f"{seconds / 60:.0f} minutes" if seconds >= 120 else f"{seconds:.0f} seconds"
    commit = f", commit {run['commit']}" if run.get("commit") else ""
    cases = counted(run["cases"], "case")
    if "runs_per_condition" in run:  # results up to 0.8.0 lack it
        fewest, most = run["runs_per_condition"]
        runs = counted(most, "run") if fewest == most else f"{fewest} to {most} runs"
        cases += f" ({runs} per condition)"
    return f"gossipgroups {run['version']}{commit}, CPython {run['python']}, {cases}, {took}"
