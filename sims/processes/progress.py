"""Shows progress on standard error: as a bar in a terminal, and otherwise as occasional lines."""

import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from importlib.util import find_spec

LINE_INTERVAL = 5.0
"""The least number of seconds between two lines. It grows with the run, so that hours do not flood a log."""


class Progress:
    """A progress reporter that displays nothing."""

    def doing(self, what: str) -> None:
        """Set the description of the current activity."""

    def step(self) -> None:
        """Advance by one step."""


class Lines(Progress):
    """Prints lines. A bar needs a thread, whose CPU time would distort a benchmark of this process."""

    def __init__(self, steps: int, what: str = "starting") -> None:
        self._steps, self._done, self._what = steps, 0, what
        self._started_at = time.monotonic()
        self._due = LINE_INTERVAL

    def doing(self, what: str) -> None:
        self._what = what
        self._print_if_due()

    def step(self) -> None:
        self._done += 1
        self._print_if_due()

    def _print_if_due(self) -> None:
        elapsed = time.monotonic() - self._started_at
        if elapsed >= self._due:
            self._due = elapsed + max(LINE_INTERVAL, elapsed / 10)
            print(
                f"{self._what}: {self._done}/{self._steps} after {elapsed:.0f} s", file=sys.stderr, flush=True
            )


@contextmanager
def open_progress(steps: int, what: str = "starting") -> Iterator[Progress]:
    """Open a progress bar, or `Lines` if a bar cannot be displayed."""
    if not sys.stderr.isatty() or find_spec("rich") is None:
        yield Lines(steps, what)
        return
    import rich.console  # noqa: PLC0415  (optional)
    import rich.progress as bars  # noqa: PLC0415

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
        bars.TimeRemainingColumn(),
    )
    console = rich.console.Console(stderr=True)
    # Redirected output must stay in its file, whereas rich would print it above the bar.
    with bars.Progress(
        *columns, console=console, transient=True, redirect_stdout=sys.stdout.isatty()
    ) as shown:
        task = shown.add_task(what, total=steps)
        yield Bar()
