"""The command line: selects tasks, and lists or runs those that are outdated."""

from __future__ import annotations

import shutil
import time
from collections.abc import Sequence
from datetime import timedelta
from fnmatch import fnmatchcase

import click

from checks import ledger, record, seeds, shell
from checks.task import OUTPUT, RECORD, STATE, Task

LOGS = STATE / "logs"
TAIL = 20
"""The number of lines of a failed task's log that are shown."""

HELP = f"""Run the checks and measurements whose inputs have changed since they last passed.

NAMES are tasks, or patterns such as 'docs-*'. Without any, all tasks are considered. A failure does not stop
the other tasks. After an interruption, the same command continues. Logs are in {LOGS}.

Exits with status 1 if a selected task is still outdated in the end.
"""


@click.command(help=HELP)
@click.argument("names", nargs=-1)
@click.option("--list", "is_listing", is_flag=True, help="Only list the outdated tasks, and what they need.")
@click.option("--save", "is_saving", is_flag=True, help=f"Only note all up-to-date tasks in {RECORD}.")
@click.option("--verbose", is_flag=True, help="With --list, also show each task's command and inputs.")
@click.option("--force", is_flag=True, help="Run every selected task, with a random seed.")
@click.option("--skip", multiple=True, metavar="NAME", help="Leave out this task or pattern. Repeatable.")
@click.option(
    "--without",
    multiple=True,
    type=click.Choice(["root", "idle"]),
    help="Leave out the tasks that need root, or an idle machine. Repeatable.",
)
@click.pass_obj
def main(
    tasks: Sequence[Task],
    *,
    names: tuple[str, ...],
    is_listing: bool,
    is_saving: bool,
    verbose: bool,
    force: bool,
    skip: tuple[str, ...],
    without: tuple[str, ...],
) -> None:
    if is_saving:
        if names or skip or without or force or is_listing:
            raise click.UsageError("--save notes every up-to-date task and runs none; use it alone")
        _save(tasks)
        return

    skipped = _match(tasks, skip)
    selected = [
        task
        for task in (_match(tasks, names) if names else tasks)
        if task not in skipped and set(without).isdisjoint(_demands(task))
    ]
    if is_listing:
        _list(selected, force=force, verbose=verbose)
        return

    began = time.monotonic()
    by_name = {task.name: task for task in tasks}
    failed = []
    for task in selected:
        is_due = force or _why_outdated(task) is not None
        if is_due and not _attempt(task, by_name.get(task.after or ""), force=force):
            failed.append(task)

    # A later task, or an edit in the meantime, can have outdated one that passed.
    files = ledger.list_files()
    left = [task for task in selected if task in failed or ledger.why_outdated(task, files)]
    click.echo(f"{len(selected) - len(left)} of {len(selected)} tasks are up to date, after {_since(began)}")
    if left:
        raise click.ClickException(f"still outdated: {' '.join(task.name for task in left)}")


def _match(tasks: Sequence[Task], patterns: Sequence[str]) -> list[Task]:
    for pattern in patterns:
        if not any(fnmatchcase(task.name, pattern) for task in tasks):
            raise click.UsageError(f"cannot find a task {pattern!r}; `--list --force` shows all of them")
    return [task for task in tasks if any(fnmatchcase(task.name, pattern) for pattern in patterns)]


def _demands(task: Task) -> list[str]:
    return [name for name, is_needed in (("root", task.needs_root), ("idle", task.needs_idle)) if is_needed]


def _why_outdated(task: Task) -> str | None:
    return ledger.why_outdated(task, ledger.list_files())


def _list(tasks: Sequence[Task], *, force: bool, verbose: bool) -> None:
    files = ledger.list_files()
    width = max((len(task.name) for task in tasks), default=0)
    outdated = 0
    for task in tasks:
        reason = ledger.why_outdated(task, files)
        if reason is None and not force:
            continue
        outdated += reason is not None
        notes = [reason or "up to date"]
        if task.reason_to_skip:
            notes.append(f"{task.after} decides whether it runs")
        if missing := task.missing_requirements():
            notes.append(f"cannot run without {', '.join(missing)}")
        click.echo(f"{task.name:{width}}  {' '.join(_demands(task)):9}  {'; '.join(notes)}")
        if verbose:
            click.echo(f"    $ {task.command}")
            for inputs in task.inputs:
                exceptions = f", except {' '.join(inputs.exceptions)}" if inputs.exceptions else ""
                click.echo(f"    reads {' '.join(inputs.prefixes) or 'every file'}{exceptions}")
    click.echo(f"{outdated} of {len(tasks)} tasks are outdated")


def _save(tasks: Sequence[Task]) -> None:
    files = ledger.list_files()
    passed = {task.name: task for task in tasks if ledger.why_outdated(task, files) is None}
    saved = []
    for task in passed.values():
        is_published = task.published_by is None or task.published_by in passed
        if is_published or record.has_passed(task, files):
            saved.append(task)
        else:
            click.echo(f"{task.name}: not saved until {task.published_by} has copied its results")
    record.save(saved, files)
    click.echo(f"saved {len(saved)} of {len(tasks)} tasks; commit {RECORD}")


def _attempt(task: Task, prerequisite: Task | None, *, force: bool) -> bool:
    """Run a task if this machine can, and return whether it passed."""
    if missing := task.missing_requirements():
        click.echo(f"{task.name}: cannot run without {', '.join(missing)}")
        return False
    if prerequisite and not force and not _obtain_results(prerequisite):
        click.echo(f"{task.name}: cannot run until {prerequisite.name} has passed")
        return False
    if task.reason_to_skip and not force and (reason := task.reason_to_skip()):
        click.echo(f"{task.name}: not needed, because {reason}")
        return ledger.run_and_record(task, lambda: True)

    command = f"{task.command} {task.extra_arguments()}".strip() if task.extra_arguments else task.command
    seed = seeds.draw() if force else seeds.of_library(task, ledger.list_files())
    log = LOGS / f"{task.name}.log"
    click.echo(f"{task.name}: {command}")
    began = time.monotonic()
    if not ledger.run_and_record(task, lambda: shell.run(command, log, seed) == 0):
        for line in log.read_text("utf-8", errors="replace").splitlines()[-TAIL:]:
            click.echo(f"    {line}")
        click.echo(f"{task.name}: FAILED after {_since(began)}; see {log}")
        return False

    OUTPUT.mkdir(exist_ok=True)
    shutil.copyfile(log, OUTPUT / log.name)
    advice = f"; update {task.then_update} from {OUTPUT / log.name}" if task.then_update else ""
    click.echo(f"{task.name}: passed in {_since(began)}{advice}")
    return True


def _obtain_results(task: Task) -> bool:
    """Return whether this checkout has a task's current results. Repeat a task that has passed elsewhere."""
    if _why_outdated(task):
        return False
    if ledger.why_outdated_here(task, ledger.list_files()) is None:
        return True
    click.echo(f"{task.name}: runs again, because the results of its saved pass are in another checkout")
    return _attempt(task, None, force=True)


def _since(began: float) -> timedelta:
    return timedelta(seconds=round(time.monotonic() - began))
