"""Search on all CPUs for a fault schedule that breaks a test.

TEST is an ordinary pytest function that uses `@given(schedules(…))` and no fixtures. Each case runs it with a
different hypothesis seed. Two thirds of the cases use only short schedules.
"""

from __future__ import annotations

import asyncio
import importlib.util
import inspect
import sys
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import FIRST_COMPLETED, Future, wait
from dataclasses import dataclass, field
from functools import cache
from itertools import count
from pathlib import Path
from typing import Any

import click
import hypothesis
import trio
from rich.console import Console
from rich.progress import BarColumn, Progress, TextColumn, TimeRemainingColumn

from gossipgroups.testing.schedule import Schedule, played
from gossipgroups.testing.steps import Wait
from gossipgroups.testing.strategies import FAULTS, drawing
from gossipgroups.testing.sweep import Where, options

SCHEDULES_PER_CASE = 20
"""Enough for hypothesis to build on earlier examples, but few enough for a case to finish quickly."""
MAX_LENGTHS = (2**16, 4, 2)
"""Limits on the number of steps per schedule. Successive cases cycle through them."""
LIBRARIES = [Path(file).parent for file in (__file__, hypothesis.__file__, trio.__file__, asyncio.__file__)]
"""Directories to skip when looking for user code in a traceback."""


class DeadlineReached(BaseException):
    """Raised to terminate the workers that are still searching."""


@dataclass(frozen=True, slots=True)
class CaseResult:
    """The result of running the test with one seed."""

    played: int
    happened: Counter[str]
    location: str = ""
    """The failure location, or an empty string if the test passed."""
    report: str = ""
    schedule: Schedule | None = None

    @property
    def length(self) -> int:
        """The number of steps, excluding waits."""
        steps = () if self.schedule is None else self.schedule.steps
        return sum(not isinstance(step, Wait) for step in steps)


@dataclass(slots=True)
class SearchResults:
    """The accumulated results of a search."""

    played: int = 0
    failed: int = 0
    happened: Counter[str] = field(default_factory=Counter)
    shortest: dict[str, CaseResult] = field(default_factory=dict)
    """The shortest failing schedule for each failure location."""

    def add(self, result: CaseResult) -> bool:
        """Record a result, and return whether it is the shortest failure at its location so far."""
        self.played += result.played
        self.happened += result.happened
        if not result.location:
            return False
        self.failed += 1
        best = self.shortest.get(result.location)
        if best is not None and best.length <= result.length:
            return False
        self.shortest[result.location] = result
        return True


@cache
def load(where: str) -> Callable[[], None]:
    """Import the test at "file.py::name"."""
    path, _, name = where.partition("::")
    spec = importlib.util.spec_from_file_location(Path(path).stem, path)
    if not Path(path).is_file():
        raise click.ClickException(f"no such file: {path!r}")
    if spec is None or spec.loader is None or not name:
        raise click.ClickException(f"{where!r} does not name a test: expected FILE.py::TEST")
    sys.path[:0] = [str(Path.cwd()), str(Path(path).parent)]
    module = sys.modules[spec.name] = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    test: Any = getattr(module, name, None)
    if not getattr(test, "is_hypothesis_test", False):
        raise click.ClickException(
            f"{path} has no function {name!r} with hypothesis's @given; test methods are not supported"
        )
    if missing := list(inspect.signature(test).parameters):
        raise click.ClickException(f"{name!r} requires {', '.join(missing)}: fixtures are not supported")
    loaded: Callable[[], None] = test
    return loaded


def run_case(seed: int, where: str) -> CaseResult:
    """Run the test with one seed. On failure, the result includes the shrunk schedule."""
    test: Any = load(where)
    # hypothesis has no public way to change the settings of a test.
    test._hypothesis_internal_use_settings = hypothesis.settings(
        max_examples=SCHEDULES_PER_CASE,
        database=None,  # otherwise each case would start by replaying the previous failure
        deadline=None,
        phases=(hypothesis.Phase.generate, hypothesis.Phase.shrink),
        report_multiple_bugs=False,
        suppress_health_check=list(hypothesis.HealthCheck),
    )
    drawing.most = MAX_LENGTHS[seed % len(MAX_LENGTHS)]
    played.count, played.happened = 0, Counter()
    try:
        hypothesis.seed(seed)(test)()
    except Exception as error:
        report = "\n".join((f"{type(error).__name__}: {error}", *getattr(error, "__notes__", ())))
        return CaseResult(played.count, played.happened, failure_location(error), report, played.latest)
    return CaseResult(played.count, played.happened)


def failure_location(error: BaseException) -> str:
    """Identify a failure by its exception and the innermost line of user code in its traceback."""
    location, trace = "", error.__traceback__
    while trace is not None:
        path = Path(trace.tb_frame.f_code.co_filename)
        if not any(path.is_relative_to(library) for library in LIBRARIES):
            location = f"{path.name}:{trace.tb_lineno}"
        trace = trace.tb_next
    detail = str(error).partition(";")[0] if isinstance(error, AssertionError) else ""
    return f"{type(error).__name__} at {location}" + (f": {detail}" if detail else "")


def search(where: str, seconds: float, first_seed: int, workers: Where) -> SearchResults:
    """Run cases for `seconds` of real time."""
    found = SearchResults()
    seeds = count(first_seed)
    deadline = time.monotonic() + seconds
    console = Console(stderr=True)
    columns = TextColumn("{task.description}"), BarColumn(), TimeRemainingColumn()
    with Progress(*columns, console=console) as progress:
        task = progress.add_task("no failures", total=seconds)
        try:
            with Where(max(2, workers.jobs), workers.dask).executor() as (pool, jobs):
                assert pool is not None  # noqa: S101  (there are at least two jobs)
                running: set[Future[CaseResult]] = set()
                while (remaining := deadline - time.monotonic()) > 0:
                    running |= {pool.submit(run_case, next(seeds), where) for _ in range(jobs - len(running))}
                    done, running = wait(running, timeout=min(remaining, 1.0), return_when=FIRST_COMPLETED)
                    for future in done:
                        result = future.result()
                        if found.add(result):
                            console.print(f"{result.location}, with {result.length} steps", markup=False)
                    progress.update(
                        task,
                        completed=seconds - remaining,
                        description=f"{found.played:,} schedules, {len(found.shortest)} distinct failures",
                    )
                raise DeadlineReached
        except DeadlineReached:
            pass
    return found


@click.command(help=__doc__)
@click.argument("test", metavar="FILE::TEST")
@click.option("--minutes", type=click.FloatRange(0, min_open=True), default=1.0, show_default=True)
@click.option("--first-seed", type=click.IntRange(0), default=0, show_default=True)
@options
def main(test: str, minutes: float, first_seed: int, where: Where) -> None:
    """Run the search and print the results. Exit with status 1 if any schedule broke the test."""
    load(test)
    found = search(test, 60 * minutes, first_seed, where)
    if not found.played:
        raise click.ClickException(
            f"no schedule was played; increase --minutes, or check that {test} calls `schedule.play`"
        )
    click.echo(f"{found.played:,} schedules; {found.failed} cases failed, at {len(found.shortest)} locations")
    happened = ", ".join(f"{kind} {times:,}" for kind, times in found.happened.most_common())
    click.echo(f"steps applied: {happened or 'none'}")
    if missing := [fault.__name__ for fault in FAULTS if not found.happened[fault.__name__]]:
        click.echo(f"faults never applied: {', '.join(missing)}")
    for location, result in found.shortest.items():
        click.echo(f"\n{location}\n\n{result.report}")
    sys.exit(bool(found.shortest))
