"""Shows a progress bar on standard error, if that is a terminal and rich is installed."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager


class Progress:
    """A progress reporter that displays nothing."""

    def doing(self, what: str) -> None:
        """Set the description of the current activity."""

    def step(self) -> None:
        """Advance by one step."""


@contextmanager
def open_progress(steps: int) -> Iterator[Progress]:
    """Open a progress bar, or a no-op reporter if a bar cannot be displayed."""
    if not sys.stderr.isatty():
        yield Progress()
        return
    try:
        import rich.console  # noqa: PLC0415  (optional)
        import rich.progress as bars  # noqa: PLC0415
    except ImportError:
        yield Progress()
        return

    class Bar(Progress):
        def doing(self, what: str) -> None:
            shown.update(task, description=what)

        def step(self) -> None:
            shown.advance(task)

    columns = (
        bars.TextColumn("{task.description}"),
        bars.BarColumn(),
        bars.MofNCompleteColumn(),
        bars.TimeElapsedColumn(),
    )
    with bars.Progress(*columns, console=rich.console.Console(stderr=True), transient=True) as shown:
        task = shown.add_task("starting", total=steps)
        yield Bar()
