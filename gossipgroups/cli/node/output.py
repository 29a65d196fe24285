"""Output of `gossipgroups node`: one line of text or JSON per event.

Names come from peers, so control characters are escaped to prevent terminal injection. Lines are queued and
written in the background, so that a slow reader cannot block the node. When the queue is full, lines are
dropped and counted.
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
from gossipgroups.formatting.events import describe
from gossipgroups.formatting.rows import Fields, plain

MAX_LINES = 65_536
"""Capacity of the output queue."""
FLUSH_TIMEOUT = 1.0
"""Seconds to wait at exit for the queue to drain."""
STDOUT = 1


class Output:
    """A queue of lines for standard output. Use it only from tasks of one trio run."""

    def __init__(self) -> None:
        self.closed: trio.Event = trio.Event()
        """Set when a write fails."""
        self.failure: OSError | None = None
        """The write error, unless it was a broken pipe."""
        self.describe_lost: Callable[[int], str | None] = lambda count: None
        """Formats the notice about dropped lines, or returns `None` to omit it."""
        self._is_missing = sys.stdout is None  # descriptor 1 may then belong to another file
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
        """Write queued lines until a write fails."""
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
                # Bypass `sys.stdout`: an abandoned thread would hold its lock and block exit.
                await trio.to_thread.run_sync(_write, data, abandon_on_cancel=True)
            except OSError as error:
                self.failure = None if isinstance(error, BrokenPipeError) else error
                self.closed.set()
        self._idle.set()

    async def finish(self) -> None:
        """Wait up to `FLUSH_TIMEOUT` for the queue to drain."""
        with trio.move_on_after(FLUSH_TIMEOUT, shield=True):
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
        """Print an event with the fields `values`."""
        line = self._line(event, values)
        if line is not None:
            self._output.put(line)

    def print_event(self, event: Event) -> None:
        """Print a coordinator event. Also used as a join and leave callback."""
        self.print_line(
            type(event).__name__, **{field.name: getattr(event, field.name) for field in fields(event)}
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
