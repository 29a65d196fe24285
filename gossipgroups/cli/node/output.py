"""The lines that `gossipgroups node` prints: one for each event, as text or as a JSON object.

Other nodes choose the names in these lines. Control characters in them are escaped, so that nobody can send
codes to the user's terminal.

Writes lines to standard output in the background.

If the program that reads them is slow, they wait in a queue, so that the node is not held up. If the queue is
full, lines are dropped and counted.
"""

from __future__ import annotations

import json
import os
import sys
import time
from collections import deque
from collections.abc import Callable
from dataclasses import fields
from datetime import UTC, datetime
from select import select
from typing import Any

import trio

from gossipgroups.events import Event
from gossipgroups.formatting.rows import Fields, plain
from gossipgroups.formatting.text import describe

MAX_LINES = 65_536
"""Size of the queue."""
FINISH_SECONDS = 1.0
"""How long the process waits at its end until the queue is written."""
STDOUT = 1


class Output:
    """A queue of lines for standard output. Use it only from tasks of one trio run."""

    def __init__(self) -> None:
        self.closed: trio.Event = trio.Event()
        """Set when writing has failed."""
        self.failure: OSError | None = None
        """The error, unless the reader has closed the pipe."""
        self.describe_lost: Callable[[int], str | None] = lambda count: None
        """Returns the line that says how many lines were dropped, or `None` for no such line."""
        self._is_missing = sys.stdout is None  # then descriptor 1 may be that of another file
        self._lines: deque[str] = deque()
        self._lost_count = 0
        self._arrived = trio.Event()
        self._idle = trio.Event()

    def put(self, line: str) -> None:
        """Add a line to the queue. Does not block."""
        if self._is_missing or self.closed.is_set():
            return
        if len(self._lines) >= MAX_LINES:
            self._lost_count += 1
            return
        self._lines.append(line)
        self._arrived.set()
        if self._idle.is_set():
            self._idle = trio.Event()

    async def run(self) -> None:
        """Write the lines of the queue, until an error."""
        while not self.closed.is_set():
            self._arrived = trio.Event()
            if not self._lines:
                self._idle.set()
                await self._arrived.wait()
            lines = [self._lines.popleft() for _ in range(len(self._lines))]
            if self._lost_count:
                notice, self._lost_count = self.describe_lost(self._lost_count), 0
                lines += [] if notice is None else [notice]
            data = "".join(f"{line}\n" for line in lines).encode("utf-8", "surrogateescape")
            try:
                # Not to `sys.stdout`: an abandoned thread would hold its lock, and block the exit.
                await trio.to_thread.run_sync(_write, data, abandon_on_cancel=True)
            except OSError as error:
                self.failure = None if isinstance(error, BrokenPipeError) else error
                self.closed.set()
        self._idle.set()

    async def finish(self) -> None:
        """Wait until the queue is written, but at most `FINISH_SECONDS`."""
        with trio.move_on_after(FINISH_SECONDS, shield=True):
            await self._idle.wait()


def _write(data: bytes) -> None:
    while data:
        try:
            data = data[os.write(STDOUT, data) :]
        except BlockingIOError:
            select([], [STDOUT], [])


class Printer:
    """Formats events, and writes them to the output."""

    def __init__(self, as_json: bool, output: Output) -> None:
        self._as_json = as_json
        self._output = output
        output.describe_lost = lambda count: self._line("EventsLost", {"count": count})

    def print_line(self, event: str, **values: Any) -> None:
        """Print a line. `values` are its fields."""
        line = self._line(event, values)
        if line is not None:
            self._output.put(line)

    def print_event(self, event: Event) -> None:
        """Print an event of the coordinator. Also serves as a callback for joins and leaves."""
        self.print_line(
            type(event).__name__, **{each.name: getattr(event, each.name) for each in fields(event)}
        )

    def _line(self, event: str, values: Fields) -> str | None:
        return self._json(event, values) if self._as_json else text_line(event, values)

    @staticmethod
    def _json(event: str, values: Fields) -> str:
        stamps = {"time": datetime.now(UTC).isoformat(timespec="microseconds"), "monotonic": time.monotonic()}
        return json.dumps({"event": event, **stamps, **plain(values)})


def text_line(event: str, values: Fields) -> str | None:
    """Return an event as text with the local time, or `None` if it is printed only as JSON."""
    text = describe(event, values)
    now = datetime.now().astimezone().isoformat(sep=" ", timespec="milliseconds")[11:23]
    return None if text is None else f"{now}  {text}"
