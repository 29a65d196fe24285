"""Carries passes from one checkout to another, in a file that is committed.

doit's database stays in its checkout. Without this record, every task would be outdated in a new clone, and a
release run could not be divided among machines.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from hashlib import sha256
from pathlib import Path

import click

from checks.task import RECORD, Task


def has_passed(task: Task, files: Sequence[str]) -> bool:
    """Return whether the task has a saved pass with its current command and inputs."""
    saved = _read().get(task.name)
    return saved is not None and saved == _fingerprint(task, files)


def save(tasks: Iterable[Task], files: Sequence[str]) -> None:
    """Replace the record with these tasks, which must be up to date."""
    _write({task.name: _fingerprint(task, files) for task in tasks})


def forget(task: Task) -> None:
    """Withdraw a saved pass."""
    _write({name: fingerprint for name, fingerprint in _read().items() if name != task.name})


def _fingerprint(task: Task, files: Sequence[str]) -> str:
    hashes = {path: sha256(Path(path).read_bytes()).hexdigest() for path in task.select_inputs(files)}
    return sha256(json.dumps([task.command, hashes], sort_keys=True).encode()).hexdigest()


def _read() -> dict[str, str]:
    try:
        return dict(json.loads(RECORD.read_text("utf-8")))
    except FileNotFoundError:
        return {}
    except (TypeError, ValueError) as error:
        raise click.ClickException(f"cannot read {RECORD}: {error}; restore it, or delete it") from None


def _write(fingerprints: dict[str, str]) -> None:
    RECORD.parent.mkdir(exist_ok=True)
    RECORD.write_text(json.dumps(fingerprints, indent=2) + "\n", "utf-8")
