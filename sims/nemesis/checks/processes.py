"""What an operator sees of the workers. The stops and logs of the old release are not judged."""

import signal
from collections.abc import Iterator

from sims.nemesis.history import SLACK, History, Violation

STOP_TIMEOUT = 12.0
"""`drain_timeout` + `leave_timeout`."""


def stops(history: History) -> Iterator[Violation]:
    """A process exits only when it is told to, cleanly, and within `drain_timeout` + `leave_timeout`."""
    for process in history.processes:
        signals, exits = process.lines["SIGTERM"] + process.lines["SIGKILL"], process.lines["exit"]
        if process.ended < process.lines.first("SIGTERM", "SIGKILL"):
            yield Violation(
                f"{process.id} exits by itself", *process.lines["stderr"], *exits, is_untimed=True
            )
        elif process.lines["SIGTERM"] and not process.is_old:
            if min(process.ended, history.end) - process.stopping > STOP_TIMEOUT + 2 * SLACK:
                yield Violation(f"{process.id} does not stop in time", *signals, *exits)
            # Before its start, a worker may have no handler for the signal yet.
            elif exits and exits[0].status != 0 and (process.node or exits[0].status != -signal.SIGTERM):
                yield Violation(f"{process.id} does not exit cleanly", *signals, *exits)


def no_errors(history: History) -> Iterator[Violation]:
    """Only the application's own exceptions are logged as errors, and nothing reaches standard error."""
    for line in history.warnings:
        if line.level != "WARNING" and not line.is_planned and not history.by_id[line.author].is_old:
            yield Violation(f"{line.author} logs an error", line)
    for process in history.processes:
        if process.lines["stderr"] and not process.is_old:
            yield Violation(
                f"{process.id} writes to standard error", *process.lines["stderr"], is_untimed=True
            )


def no_warnings(history: History) -> Iterator[Violation]:
    """A history of only graceful starts, drains and stops logs no warning or error."""
    for line in history.warnings:
        if history.settings.is_graceful and not history.by_id[line.author].is_old:
            yield Violation(f"{line.author} warns without a fault", line)
