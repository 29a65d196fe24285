"""Search on all CPUs for a fault schedule that breaks a test.

FILE::TEST is the pytest node id of a test that uses `@given(schedules(…))`. Each case runs it under pytest
with a different hypothesis seed. Two thirds of the cases use only short schedules.

The exit status is 0 only if schedules were played and none failed.
"""

import math
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, field
from itertools import islice
from pathlib import Path
from queue import Empty, SimpleQueue

import click
from rich.console import Console
from rich.progress import BarColumn, Progress, TextColumn, TimeRemainingColumn

from gossipgroups.formatting.text import counted
from gossipgroups.testing.search_batch import (
    TEARDOWN_TIMEOUT,
    Assignment,
    CaseResult,
    Collected,
    Message,
    Refused,
    batch_messages,
    run_batch,
)
from gossipgroups.testing.strategies import FAULTS
from gossipgroups.testing.sweep import Where, options

CASES_PER_BATCH = 12
"""Enough to amortise pytest's startup, but few enough for regular results from Dask and to bound leaks."""
MAX_EMPTY_CASES = 3
"""The search gives up once every test has run this many cases without playing a schedule."""
DEFAULT_TIMEOUT = 120.0
"""Seconds of real time after which a schedule counts as hung."""

Outcome = Future[list[Message] | None]
"""A batch in progress. Its result holds the messages that were not streamed."""


@dataclass(slots=True)
class SearchResults:
    """The accumulated results of a search."""

    played: int = 0
    failed: int = 0
    happened: Counter[str] = field(default_factory=Counter)
    shortest: dict[str, CaseResult] = field(default_factory=dict)
    """The shortest failing schedule for each failure location."""
    played_by_test: dict[str, int] = field(default_factory=dict)
    cases_by_test: Counter[str] = field(default_factory=Counter)
    skipped: dict[str, str] = field(default_factory=dict)
    """The reason for each test that was skipped in any case."""
    warnings: dict[str, str] = field(default_factory=dict)
    """The latest warning of each test."""
    error: str = ""
    """The reason why the search could not continue."""
    interrupted: bool = False

    def add(self, message: Message) -> bool:
        """Record a message, and return whether it is the shortest failure at its location so far."""
        if isinstance(message, Collected):
            self.played_by_test = dict.fromkeys(message.tests, 0) | self.played_by_test
            return False
        if isinstance(message, Refused):
            self.error = self.error or message.reason
            return False
        self.cases_by_test[message.test] += 1
        if message.warning:
            self.warnings[message.test] = message.warning
        if message.skipped:
            self.skipped[message.test] = message.skipped
        else:
            self.played += message.played
            self.played_by_test[message.test] += message.played
            self.happened += message.happened
        if not message.location:
            return False
        self.failed += 1
        best = self.shortest.get(message.location)
        if best is not None and best.length <= message.length:
            return False
        self.shortest[message.location] = message
        return True

    @property
    def is_futile(self) -> bool:
        """Whether further cases are pointless, because the tests cannot run or play no schedules."""
        if self.error or self.played:
            return bool(self.error)
        return min((self.cases_by_test[test] for test in self.played_by_test), default=0) >= MAX_EMPTY_CASES


def search(
    where: str,
    seconds: float,
    first_seed: int,
    workers: Where,
    *,
    cases: int | None = None,
    exit_first: bool = False,
    timeout: float = DEFAULT_TIMEOUT,
) -> SearchResults:
    """Run the test with node id `where` for `seconds` of real time, or until `cases` have run.

    Ctrl-C ends the search early and sets `interrupted` in the results.
    """
    found = SearchResults()
    deadline = time.time() + seconds
    batches = _batches(where, first_seed, cases, deadline, timeout)
    inbox: SimpleQueue[Message | Outcome] = SimpleQueue()
    console = Console(stderr=True, markup=False, emoji=False, soft_wrap=True)

    def record(message: Message) -> None:
        if found.add(message) and isinstance(message, CaseResult):
            console.print(f"{message.location}, with {counted(message.length, 'step')}")

    columns = TextColumn("{task.description}"), BarColumn(), TimeRemainingColumn()
    try:
        with (
            Progress(*columns, console=console, transient=True) as progress,
            _pool(workers, inbox.put) as (submit, jobs),
        ):
            task = progress.add_task("", total=seconds)
            running = 0
            while not found.is_futile and not (exit_first and found.failed):
                remaining = deadline - time.time()
                free_workers = jobs - running if remaining > 0 else 0
                for batch in islice(batches, free_workers):
                    submit(batch).add_done_callback(inbox.put)
                    running += 1
                if not running:
                    break
                if -remaining > 2 * timeout + TEARDOWN_TIMEOUT:  # time for one schedule and for the teardown
                    record(
                        Refused("some workers never reported; check that they are running and in time sync")
                    )
                progress.update(task, completed=seconds - remaining, description=_status(found, remaining))
                try:
                    received = inbox.get(timeout=0.5)
                except Empty:
                    continue
                if isinstance(received, Future):
                    running -= 1
                for message in _unpack(received):
                    record(message)
    except KeyboardInterrupt:
        found.interrupted = True
    while not inbox.empty():  # local workers report their last case while they stop
        if not isinstance(received := inbox.get(), Future):
            record(received)
    return found


def _batches(
    where: str, first_seed: int, cases: int | None, deadline: float, timeout: float
) -> Iterator[Assignment]:
    end = first_seed + (sys.maxsize if cases is None else cases)
    for start in range(first_seed, end, CASES_PER_BATCH):
        yield Assignment(where, range(start, min(start + CASES_PER_BATCH, end)), deadline, timeout)


def _status(found: SearchResults, remaining: float) -> str:
    status = f"{found.played:,} schedules, {len(found.shortest)} distinct failures"
    return status if remaining > 0 else f"{status}; waiting for the last schedules"


@contextmanager
def _pool(
    workers: Where, emit: Callable[[Message], None]
) -> Iterator[tuple[Callable[[Assignment], Outcome], int]]:
    """Yield a function that starts a batch, and the number of batches to keep in flight."""
    if workers.dask is not None:
        with workers.executor() as (cluster, jobs):
            assert cluster is not None  # noqa: S101  (only a local sweep runs without an executor)
            yield lambda batch: cluster.submit(batch_messages, batch), jobs
        return
    cancelled = threading.Event()
    with ThreadPoolExecutor(workers.jobs) as threads:
        try:
            yield lambda batch: threads.submit(run_batch, batch, emit, cancelled), workers.jobs
        finally:
            cancelled.set()


def _unpack(received: Message | Outcome) -> list[Message]:
    if not isinstance(received, Future):
        return [received]
    try:
        return received.result() or []
    except Exception as error:  # the failures found so far must still be printed
        return [Refused(f"cannot run pytest on a worker: {type(error).__name__}: {error}")]


def _print_results(found: SearchResults) -> None:
    for test, reason in found.skipped.items():
        click.echo(f"{test}: {reason}")
    if found.played:
        click.echo(
            f"{counted(found.played, 'schedule')}; {counted(found.failed, 'case')} failed, "
            f"at {counted(len(found.shortest), 'location')}"
        )
        happened = ", ".join(f"{kind} {times:,}" for kind, times in found.happened.most_common())
        click.echo(f"steps applied: {happened or 'none'}")
        if missing := [fault.__name__ for fault in FAULTS if not found.happened[fault.__name__]]:
            click.echo(f"faults never applied: {', '.join(missing)}")
    for test, warning in found.warnings.items():
        click.echo(f"warning: in {test}, {warning}")
    for location, result in found.shortest.items():
        click.echo(f"\n{location}\nin {result.test}, with seed {result.seed}\n\n{result.report}")


def _require_schedules(test: str, found: SearchResults) -> None:
    """Refuse to report success for a test that was not exercised."""
    unplayed = [
        name for name, count in found.played_by_test.items() if not count and name not in found.skipped
    ]
    if found.skipped and not found.played and not unplayed:
        raise click.ClickException(f"no schedule was played, because {test} was skipped")
    if unplayed or not found.played:
        names = ", ".join(unplayed) or test
        raise click.ClickException(
            f"no schedule was played by {names}; search for longer, or check that it calls `schedule.play`"
        )


def _reject_nan(context: click.Context, parameter: click.Parameter, value: float) -> float:
    if math.isnan(value):  # it passes every range check
        raise click.BadParameter("expected a number")
    return value


@click.command(help=__doc__)
@click.argument("test", metavar="FILE::TEST")
@click.option(
    "--minutes",
    type=click.FloatRange(0, min_open=True),
    callback=_reject_nan,
    default=1.0,
    show_default=True,
    help="Duration of the search.",
)
@click.option("--cases", type=click.IntRange(1), help="Stop after this many cases, if time remains.")
@click.option("-x", "--exitfirst", is_flag=True, help="Stop after the first failure has been shrunk.")
@click.option(
    "--first-seed", type=click.IntRange(0), default=0, show_default=True, help="Seed of the first case."
)
@click.option(
    "--timeout",
    type=click.FloatRange(0, 1e6, min_open=True),
    callback=_reject_nan,
    default=DEFAULT_TIMEOUT,
    show_default=True,
    help="Seconds of real time after which one schedule, or pytest's startup, counts as hung.",
)
@options
def main(
    test: str,
    minutes: float,
    cases: int | None,
    exitfirst: bool,
    first_seed: int,
    timeout: float,
    where: Where,
) -> None:
    """Run the search and print the results."""
    path, _, name = test.partition("::")
    if not Path(path).is_file():
        raise click.ClickException(f"no such file: {path!r}")
    if not name:
        raise click.ClickException(f"{test!r} does not name a test: expected FILE.py::TEST")
    found = search(test, 60 * minutes, first_seed, where, cases=cases, exit_first=exitfirst, timeout=timeout)
    _print_results(found)
    if found.interrupted:
        raise click.Abort
    if found.error:
        raise click.ClickException(found.error)
    if found.shortest:
        sys.exit(1)
    _require_schedules(test, found)
