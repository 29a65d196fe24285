"""Journals the rows of each completed case, so that an interrupted run can resume.

The file has a header line followed by one line per case, each flushed to disk before the next. Rows are
reused only with the same commit, command and interpreter. A truncated last line is discarded.
"""

import json
import os
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any
from zlib import crc32

import click

from gossipgroups.formatting.tables import Cell

CASES = "cases.jsonl"
"""The journal's file name. The file is deleted when the run completes."""
DIRTY = "-dirty"
"""The suffix that git appends to the commit if the tree has uncommitted changes."""
RESUME_HINT = "Without --resume, the run starts from scratch; to keep this folder, choose another with --out"


class OtherRun(click.ClickException):
    """The folder contains a run that cannot be resumed."""


class Journal:
    """The completed cases of a run, which is identified by `metadata`.

    With `resume`, an existing journal is loaded; otherwise it is discarded. Raises `OtherRun`.
    """

    def __init__(self, folder: Path, metadata: Mapping[str, Any], *, resume: bool) -> None:
        self._path = folder / CASES
        self.rows: dict[int, Sequence[Mapping[str, Cell]]] = {}
        """The rows of each finished case, by its number."""
        self._seconds = 0.0
        self._since = time.monotonic()
        kept = _complete_lines(self._path) if resume else []
        if kept:
            check_same(self._path, kept[0], metadata)
        else:
            self._path.write_text(_line(metadata), "utf-8")
        for line in kept[1:]:
            self.rows[line["case"]] = line["rows"]
            self._seconds += line["seconds"]

    @property
    def seconds(self) -> float:
        """The total run time, including time before any interruption."""
        return self._seconds + time.monotonic() - self._since

    def note(self, case: int, rows: Sequence[Mapping[str, Cell]]) -> None:
        """Save the rows of a finished case."""
        now = time.monotonic()
        seconds, self._since = now - self._since, now
        self._seconds += seconds
        self.rows[case] = rows
        with self._path.open("a", encoding="utf-8") as file:
            file.write(_line({"case": case, "seconds": seconds, "rows": list(rows)}))
            file.flush()
            os.fsync(file.fileno())

    def end(self) -> None:
        """Delete the journal: the run is complete, and its rows are in `rows.csv`."""
        self._path.unlink()


def switch_journal(folder: Path, command: str, *, resume: bool) -> None:
    """Set aside another command's journal for a new run, and bring this command's back for a resumed one.

    A quick run in the same folder would otherwise discard hours of an interrupted full run.
    """

    def aside(owner: str) -> Path:
        return folder / f"cases-{crc32(owner.encode()):08x}.jsonl"

    other = read_header(folder / CASES).get("command", command)
    if other != command and (not resume or aside(command).exists()):
        (folder / CASES).replace(aside(str(other)))
    if aside(command).exists():
        aside(command).replace(folder / CASES)


def read_metadata(path: Path) -> dict[str, Any]:
    """Read a complete run's metadata. Raises `OtherRun` if the file is invalid."""
    try:
        return dict(json.loads(path.read_text("utf-8")))
    except (ValueError, TypeError) as error:
        raise OtherRun(f"{path} cannot be read ({error}). {RESUME_HINT}") from error


def check_same(path: Path, found: Mapping[str, Any], metadata: Mapping[str, Any]) -> None:
    """Raise `OtherRun` unless the stored metadata matches this run."""
    differ = [
        f"{key} was {found.get(key)!r}, is {value!r}"
        for key, value in metadata.items()
        if found.get(key) != value
    ]
    if reason := why_unverifiable(metadata.get("commit")):
        differ.append(reason)
    if differ:
        raise OtherRun(f"cannot resume the run in {path}: {'; '.join(differ)}. {RESUME_HINT}")


def why_unverifiable(commit: str | None) -> str | None:
    """Return the reason why a commit's description does not identify the code, if there is one."""
    if commit is None:
        return "the code version cannot be verified outside of a checkout"
    if commit.endswith(DIRTY):
        return "the tree has uncommitted changes, so the code version cannot be verified"
    return None


def read_header(path: Path) -> dict[str, Any]:
    """Return the metadata of a journal, or nothing if it is damaged. The run may still be appending to it."""
    try:
        with path.open("rb") as file:
            return dict(json.loads(file.readline()))
    except OSError, ValueError, TypeError:
        return {}


def _line(content: Mapping[str, Any]) -> str:
    return json.dumps(dict(content), separators=(",", ":")) + "\n"


def _complete_lines(path: Path) -> list[dict[str, Any]]:
    """Read a JSON-lines file, removing an incomplete last line from it."""
    try:
        content = path.read_bytes()
    except FileNotFoundError:
        return []
    complete = content[: content.rfind(b"\n") + 1]
    os.truncate(path, len(complete))
    try:
        return [json.loads(line) for line in complete.splitlines()]
    except ValueError as error:
        raise OtherRun(f"{path} cannot be read ({error}). {RESUME_HINT}") from error
