"""Output of `gossipgroups node`: one line of text or JSON per event.

Names come from peers, so control characters are escaped to prevent terminal injection.
"""

import json
import sys
import time
from collections.abc import Callable
from dataclasses import fields
from datetime import UTC, datetime
from typing import Any

import trio

from gossipgroups.cli.node.streams import FLUSH_TIMEOUT, STDOUT, Output
from gossipgroups.events import Event
from gossipgroups.formatting.events import describe
from gossipgroups.formatting.rows import Fields, plain
from gossipgroups.process.logs import logger

DRAIN_POLL_INTERVAL = 0.005


class Printer:
    """Formats events, and queues them for standard output. Any thread may call `on_broken`."""

    def __init__(self, as_json: bool, on_broken: Callable[[], object]) -> None:
        self._as_json = as_json
        # If standard output was closed, its descriptor may belong to another file.
        self._output = None if sys.stdout is None else Output(STDOUT, self._describe_lost, on_broken)

    async def finish(self) -> bool:
        """Wait up to `FLUSH_TIMEOUT` for the queue to drain. Return false if the reader has gone."""
        if self._output is None:
            return True
        with trio.move_on_after(FLUSH_TIMEOUT, shield=True):
            while not self._output.drain(0):  # noqa: ASYNC110  (signals must be consumed meanwhile)
                await trio.sleep(DRAIN_POLL_INTERVAL)
            return not self._output.is_broken
        logger.warning("%(count)d events were not written before exit", count=self._output.unwritten_count)
        return True

    def print_line(self, event: str, **values: Any) -> None:
        """Print an event with the fields `values`."""
        line = self._line(event, values)
        if line is not None and self._output is not None:
            self._output.write(f"{line}\n")

    def print_event(self, event: Event) -> None:
        """Print a coordinator event. Also used as a join and leave callback."""
        self.print_line(
            type(event).__name__, **{field.name: getattr(event, field.name) for field in fields(event)}
        )

    def _describe_lost(self, count: int) -> str:
        return f"{self._line('EventsLost', {'count': count})}\n"

    def _line(self, event: str, values: Fields) -> str | None:
        if not self._as_json:
            return text_line(event, values)
        stamps = {"time": datetime.now(UTC).isoformat(timespec="microseconds"), "monotonic": time.monotonic()}
        return json.dumps({"event": event, **stamps, **plain(values)})


def text_line(event: str, values: Fields) -> str | None:
    """Return an event as text with the local time, or `None` if it is printed only as JSON."""
    text = describe(event, values)
    now = datetime.now().astimezone().isoformat(sep=" ", timespec="milliseconds")[11:23]
    return None if text is None else f"{now}  {text}"
