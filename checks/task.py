"""What a task consists of: a command, the files that decide its outcome, and its demands on the machine."""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from pathlib import Path

STATE = Path("build/checks")
"""The folder with the hashes, logs and results. Like all paths here, it is relative to the checkout."""
OUTPUT = STATE / "output"
"""The output of each task's last successful run."""
RESULTS = STATE / "results"
SCORES = STATE / "scores.json"
RECORD = Path("checks/passed.json")
"""The passes that `--save` shares with other checkouts. It is the input of no task."""


@dataclass(frozen=True)
class Files:
    """The files whose path starts with one of `prefixes`, and with none of `exceptions`."""

    prefixes: tuple[str, ...]
    exceptions: tuple[str, ...] = ()
    has_markdown: bool = False
    """Whether Markdown files belong to the set. A folder's README is a page, and not part of its code."""

    def __contains__(self, path: str) -> bool:
        if path.endswith(".md") and not self.has_markdown:
            return False
        return path.startswith(self.prefixes) and not path.startswith(self.exceptions)


@dataclass(frozen=True)
class Task:
    """A command that must exit with 0 after each change to its inputs."""

    name: str
    command: str
    """A line for bash, in which `$SEED` is the number that `seeds.py` chooses."""
    inputs: tuple[Files, ...]
    needs_root: bool = False
    needs_idle: bool = False
    """Whether it measures time, so that other work on the machine would falsify the result."""
    programs: tuple[str, ...] = ()
    """The programs that it needs. Without them, some commands would skip a part and still exit with 0."""
    after: str | None = None
    """A task that must be up to date, because this one reads its results."""
    reason_to_skip: Callable[[], str | None] | None = None
    """Asked if the task is outdated. With a reason, the task passes without running."""
    extra_arguments: Callable[[], str] | None = None
    """Returns arguments that do not change the outcome, and therefore do not outdate the task."""
    then_update: str = ""
    """The passage of the manual that quotes its figures, unless that is generated."""
    published_by: str | None = None
    """A task that copies its results into the manual. Until then, only this checkout has them."""

    def select_inputs(self, paths: Iterable[str]) -> list[str]:
        return [path for path in paths if any(path in files for files in self.inputs)]

    def missing_requirements(self) -> list[str]:
        missing = [program for program in self.programs if shutil.which(program) is None]
        if self.needs_root and os.geteuid() != 0:
            missing.insert(0, "root")
        return missing
