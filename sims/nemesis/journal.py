"""Journals: one file of JSON lines per process, with times from the machine-wide CLOCK_MONOTONIC."""

import json
import os
import time
from collections.abc import Awaitable, Callable
from operator import attrgetter
from pathlib import Path
from types import SimpleNamespace

NEMESIS = "nemesis"
"""The author of the journal of settings, signals and faults."""
TICK = 0.15
"""Seconds between the polls of a process."""
MIN_STALL = 0.3
"""A longer time between two polls is recorded as a stall."""


class Line(SimpleNamespace):
    """One line of a journal. Its other fields depend on `kind`."""

    author: str
    time: float
    kind: str


class Journal:
    """Appends each line with one system call, so that it survives SIGKILL and needs no lock."""

    def __init__(self, folder: Path, author: str) -> None:
        self.folder = folder
        self._file = os.open(folder / f"{author}.jsonl", os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o644)

    def write(self, kind: str, **fields: object) -> None:
        line = json.dumps({"time": time.monotonic(), "kind": kind, **fields})
        os.write(self._file, line.encode() + b"\n")

    async def record_stalls(self, sleep: Callable[[float], Awaitable[None]]) -> None:
        """Keep sleeping, and record each late wake-up."""
        now = time.monotonic()
        while True:
            await sleep(TICK)
            before, now = now, time.monotonic()
            if now - before > MIN_STALL:
                self.write("stall", began=before)

    def close(self) -> None:
        os.close(self._file)


def read_journals(folder: Path) -> list[Line]:
    """Return the complete lines of all journals, in order of time."""
    lines: list[Line] = []
    for path in folder.glob("*.jsonl"):
        author, texts = path.stem, path.read_text().split("\n")[:-1]
        lines += (Line(author=author, **fields) for fields in json.loads(f"[{','.join(texts)}]"))
    return sorted(lines, key=attrgetter("time"))
