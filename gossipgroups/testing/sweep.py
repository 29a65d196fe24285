"""Maps a function over many cases, locally or on a cluster, with identical results in the same order.

Cases are self-contained, so they can run anywhere. Only a few per worker are submitted in advance, which
keeps memory bounded. The first failure aborts the sweep with an error that names the case; running and queued
cases are discarded.
"""

import functools
import multiprocessing
import os
import re
import signal
from collections import deque
from collections.abc import Callable, Generator, Iterator, Sequence
from concurrent.futures import BrokenExecutor, Executor, Future, ProcessPoolExecutor
from contextlib import AbstractContextManager, closing, contextmanager, nullcontext
from dataclasses import dataclass
from typing import Any
from urllib.parse import SplitResult, urlsplit

import click
from rich.console import Console
from rich.progress import (
    BarColumn,
    MofNCompleteColumn,
    Progress,
    TextColumn,
    TimeElapsedColumn,
    TimeRemainingColumn,
)

from gossipgroups.extras import describe_missing

AHEAD = 4
"""Cases submitted in advance per worker."""
DASK_WORKERS = 256
"""The assumed size of a Dask cluster, which determines how many cases are in flight."""
DASK_TIMEOUT = 10.0
"""Timeout for connecting to the scheduler, in seconds."""


class CaseFailed(Exception):
    """A sweep case raised an exception. `case` is the case, and `__cause__` is the exception."""

    def __init__(self, case: object, error: BaseException) -> None:
        self.case = case
        seed = getattr(case, "seed", None)
        label = f"{case!r}" if seed is None else f"{case!r}, seed {seed},"
        if isinstance(error, BrokenExecutor):
            summary = f"a worker process died while running {label} or a concurrent case"
            super().__init__(f"{summary}: {error} (out of memory? try fewer --jobs)")
        else:
            super().__init__(f"the case {label} failed: {type(error).__name__}: {error}")


@dataclass(frozen=True, slots=True)
class Where:
    """Where a sweep runs: in this process, in a local process pool or on a Dask cluster."""

    jobs: int = 1
    dask: str | None = None

    @contextmanager
    def executor(self) -> Iterator[tuple[Executor | None, int]]:
        """Yield an executor (`None` to run in this process) and the number of workers to keep busy."""
        if self.dask is not None:
            with _dask_executor(self.dask) as pool:
                yield pool, DASK_WORKERS
        elif self.jobs > 1:
            with _processes(self.jobs) as workers:
                yield workers, self.jobs
        else:
            yield None, 1


def options[Command: Callable[..., Any]](command: Command) -> Command:
    """Add `--jobs` and `--dask` to a click command, which receives them as `where`."""

    @click.option(
        "--jobs",
        type=click.IntRange(1),
        default=os.cpu_count() or 1,
        show_default="CPU count",
        help="Number of local worker processes.",
    )
    @click.option(
        "--dask",
        metavar="ADDRESS",
        default=None,
        help="Run on the Dask cluster with this scheduler, such as tcp://10.0.0.1:8786. Its workers need "
        "the same code, installed or on their PYTHONPATH.",
    )
    @functools.wraps(command)
    def wrapped(*args: Any, jobs: int, dask: str | None, **kwargs: Any) -> Any:
        return command(*args, where=Where(jobs, dask), **kwargs)

    return wrapped  # type: ignore[return-value]


def sweep[Case, Result](
    function: Callable[[Case], Result], cases: Sequence[Case], where: Where = Where(), *, label: str = ""
) -> Generator[Result]:
    """Yield the result of a picklable function for each case, in order.

    A `label` enables a progress bar on stderr. Raises `CaseFailed` if a case fails. If you stop iterating
    early, close the generator to terminate the workers.
    """
    with closing(_results(function, cases, where.executor())) as results, _progress(label) as progress:
        task = progress.add_task(label, total=len(cases))
        for result in results:
            progress.advance(task)
            yield result


def sweep_on[Case, Result](
    pool: Executor, function: Callable[[Case], Result], cases: Sequence[Case]
) -> Generator[Result]:
    """Run a sweep on the caller's executor. See `sweep`."""
    yield from _results(function, cases, nullcontext((pool, os.cpu_count() or 1)))


def _results[Case, Result](
    function: Callable[[Case], Result],
    cases: Sequence[Case],
    executor: AbstractContextManager[tuple[Executor | None, int]],
) -> Generator[Result]:
    pending: deque[tuple[Case, Future[Result]]] = deque()
    try:
        with executor as (pool, workers):
            for case in cases:
                if pool is None:
                    yield _result(case, functools.partial(function, case))
                    continue
                pending.append((case, _result(case, functools.partial(pool.submit, function, case))))
                if len(pending) >= workers * AHEAD:
                    first, future = pending.popleft()
                    yield _result(first, future.result)
            while pending:
                first, future = pending.popleft()
                yield _result(first, future.result)
    finally:
        # Cancel only after the workers have exited, because a broken pool cannot handle cancelled futures.
        for _, future in pending:
            future.cancel()


def _result[Case, Result](case: Case, get: Callable[[], Result]) -> Result:
    try:
        return get()
    except Exception as error:
        raise CaseFailed(case, error) from error


@contextmanager
def _processes(jobs: int) -> Iterator[Executor]:
    """Yield a process pool that is terminated on any exception. Workers leave Ctrl-C to the parent."""
    existing = set(multiprocessing.active_children())
    # Forking is unsafe because the progress bar runs a thread.
    start = multiprocessing.get_context("spawn")
    workers = ProcessPoolExecutor(jobs, start, signal.signal, (signal.SIGINT, signal.SIG_IGN))
    try:
        yield workers
    except BaseException:
        for process in multiprocessing.active_children():
            if process not in existing:
                process.terminate()
        raise
    finally:
        workers.shutdown()


@contextmanager
def _dask_executor(address: str) -> Iterator[Executor]:
    try:
        from distributed import Client  # noqa: PLC0415  (optional dependency)
    except ImportError:
        raise click.ClickException(describe_missing("--dask", "distributed", "dask")) from None
    parts = urlsplit(address)
    if not re.fullmatch("[a-z]+", parts.scheme) or _port(parts) is None:
        # Fail fast: the client would retry for a long time, then warn when it is garbage-collected.
        raise click.ClickException(f"--dask {address!r}: expected an address such as tcp://10.0.0.1:8786")
    try:
        client = Client(address, timeout=DASK_TIMEOUT, set_as_default=False)  # type: ignore[no-untyped-call]
    except (OSError, ValueError) as error:
        raise click.ClickException(
            f"cannot reach a Dask scheduler at {address}: {error}. Start one with `dask scheduler` "
            "and pass the address that it prints."
        ) from None
    with client:
        pool: Executor = client.get_executor(pure=False)  # type: ignore[no-untyped-call]
        try:
            yield pool
        finally:
            pool.shutdown(wait=False)


def _port(parts: SplitResult) -> int | None:
    try:
        return parts.port
    except ValueError:
        return None


def _progress(label: str) -> Progress:
    return Progress(
        TextColumn("{task.description}"),
        BarColumn(),
        MofNCompleteColumn(),
        TimeElapsedColumn(),
        TimeRemainingColumn(),
        console=Console(stderr=True),
        disable=not label,
    )
