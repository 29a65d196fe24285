"""Remembers with which inputs each task last passed. doit hashes the files, and keeps the database.

doit saves its database only when a run ends, so each task gets a run of its own. A power cut then loses only
the task that was running. The working directory must be the checkout.
"""

from __future__ import annotations

import os
import subprocess
from collections.abc import Callable, Sequence
from contextlib import closing
from pathlib import Path
from typing import Any

import click
from doit.cmd_base import ModuleTaskLoader
from doit.dependency import Dependency, SqliteDB
from doit.doit_cmd import DoitMain
from doit.exceptions import TaskFailed
from doit.task import dict_to_task
from doit.tools import config_changed

from checks import record
from checks.task import OUTPUT, RECORD, RESULTS, STATE, Task

DATABASE = STATE / "doit.sqlite3"


def list_files() -> list[str]:
    """Return the files that git does not ignore, whether committed or not, and the results of tasks."""
    results = [str(path) for folder in (OUTPUT, RESULTS) for path in folder.rglob("*") if path.is_file()]
    return sorted({*list_checkout(), *results} - {str(RECORD)})


def list_checkout() -> list[str]:
    """Return the files that git does not ignore. Raises `CalledProcessError` outside a git checkout."""
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    listed = subprocess.run(command, stdout=subprocess.PIPE, encoding="utf-8", check=True).stdout
    return [path for path in listed.split("\0") if Path(path).is_file()]


def why_outdated(task: Task, files: Sequence[str]) -> str | None:
    """Return the reason why a task must run, or `None` if it is up to date."""
    return None if record.has_passed(task, files) else why_outdated_here(task, files)


def why_outdated_here(task: Task, files: Sequence[str]) -> str | None:
    """Like `why_outdated`, but ignore saved passes, whose results can be in another checkout."""
    STATE.mkdir(parents=True, exist_ok=True)
    with closing(Dependency(SqliteDB, str(DATABASE))) as database:
        if not database.get_values(task.name):
            return "has not passed with these inputs"
        definition = {"name": task.name, "actions": None, **_conditions(task, files)}
        status = database.get_status(dict_to_task(definition), {}, get_log=True)
    if status.status == "up-to-date":
        return None
    kinds = ("added_file_dep", "removed_file_dep", "changed_file_dep", "missing_file_dep")
    changed = sorted({path for kind in kinds for path in status.reasons[kind]})
    if not changed:
        return "its command has changed" if status.reasons["uptodate_false"] else "its inputs have changed"
    return changed[0] if len(changed) == 1 else f"{changed[0]} and {len(changed) - 1} more"


def run_and_record(task: Task, action: Callable[[], bool]) -> bool:
    """Call `action`, and return whether the task is now up to date."""
    STATE.mkdir(parents=True, exist_ok=True)
    before = _modification_times(task)

    def act() -> bool | TaskFailed:
        if not action():
            return TaskFailed("the command failed", report=False)
        # doit hashes the inputs after the action, and would vouch for an edit that the command never saw.
        if changed := {path for path, _ in before ^ _modification_times(task)}:
            click.echo(f"{task.name}: {min(changed)} changed while the task ran; run it again")
            return TaskFailed("an input changed", report=False)
        return True

    definition = {"basename": task.name, "actions": [act], "io": {"capture": False}}
    settings = {"backend": "sqlite3", "dep_file": str(DATABASE), "reporter": "error-only"}
    loader = ModuleTaskLoader(
        {"DOIT_CONFIG": settings, "task_check": lambda: definition | _conditions(task, list_files())}
    )
    status: int = DoitMain(loader, config_filenames=()).run(["run", "--always-execute"])
    if status != 0 and record.has_passed(task, list_files()):
        record.forget(task)
    return status == 0


def _conditions(task: Task, files: Sequence[str]) -> dict[str, Any]:
    return {"file_dep": task.select_inputs(files), "uptodate": [config_changed(task.command)]}


def _modification_times(task: Task) -> set[tuple[str, int]]:
    return {(path, os.stat(path).st_mtime_ns) for path in task.select_inputs(list_files())}
