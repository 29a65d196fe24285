"""The lines that `gossipgroups node` prints: one for each event, as text or as a JSON object.

Other nodes choose the names in these lines. Control characters in them are escaped, so that nobody can send
codes to the user's terminal.
"""

from __future__ import annotations

import json
import time
from dataclasses import fields
from datetime import UTC, datetime
from typing import Any

from gossipgroups.cli.output import Output
from gossipgroups.events import Event
from gossipgroups.formatting.rows import Fields, plain
from gossipgroups.formatting.text import describe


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
