"""Sweeps give the same ordered results on every executor, and clean up their workers."""

import json
import multiprocessing
import os
import signal
import socket
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Executor, Future, ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import click
import pytest
from click.testing import CliRunner

from gossipgroups.testing import sweep as sweeping
from gossipgroups.testing.search import search
from gossipgroups.testing.sweep import CaseFailed, Where, options, sweep, sweep_on
from sims.experiments.experiment import Row, Scale
from tests.conftest import without_shift
from tests.support.process import CAPTURED, is_running, spawned
from tests.support.tiny_experiment import EXPERIMENT, Case, ScriptedCase, run, run_scripted
from tests.support.waiting import LIMIT, wait_until
from tests.testing.search_programs import BREAKS, HEADER

ROOT = Path(__file__).parents[2]
CASES = [Case(nodes, seed) for nodes in (2, 3) for seed in range(6)]


@pytest.fixture(scope="module")
def expected():
    """The reference results, computed without a sweep."""
    with without_shift():
        yield [run(case) for case in CASES]


def test_sweep_in_process(expected: list[list[Row]]) -> None:
    assert list(sweep(run, CASES)) == expected
    assert len({rows[0]["trace"] for rows in expected}) == len(CASES), (
        "different seeds must give different traces"
    )


@pytest.mark.long
def test_sweep_in_process_pool(expected: list[list[Row]]) -> None:
    assert list(sweep(run, CASES, Where(jobs=2))) == expected


def test_sweep_on_custom_executor(expected: list[list[Row]]) -> None:
    with ThreadPoolExecutor(3) as pool:
        assert list(sweep_on(pool, run, CASES)) == expected


class LifoExecutor(Executor):
    """Runs tasks in reverse order and records the peak queue length."""

    def __init__(self) -> None:
        self.pending: list[Callable[[], None]] = []
        self.max_pending = 0

    def submit(self, function: Callable[..., Any], /, *arguments: Any, **kwargs: Any) -> Future[Any]:
        future: LazyFuture = LazyFuture(self)
        self.pending.append(lambda: future.set_result(function(*arguments, **kwargs)))
        self.max_pending = max(self.max_pending, len(self.pending))
        return future


class LazyFuture(Future[Any]):
    """A future that completes only when its result is requested."""

    def __init__(self, pool: LifoExecutor) -> None:
        super().__init__()
        self._pool = pool

    def result(self, timeout: float | None = None) -> Any:
        while not self.done():
            self._pool.pending.pop()()
        return super().result(timeout)


def test_results_are_ordered_and_queue_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "cpu_count", lambda: 2)
    pool = LifoExecutor()
    assert list(sweep_on(pool, run_scripted, [ScriptedCase("return", seed) for seed in range(100)])) == list(
        range(100)
    )
    assert 1 < pool.max_pending <= 2 * sweeping.AHEAD


@pytest.mark.long
@pytest.mark.parametrize("jobs", [1, 2])
def test_error_identifies_the_failing_case(jobs: int) -> None:
    fates = [
        ScriptedCase("return", 0),
        ScriptedCase("return", 1),
        ScriptedCase("raise", 4711),
        ScriptedCase("return", 2),
    ]
    results = sweep(run_scripted, fates, Where(jobs))
    assert [next(results), next(results)] == [0, 1]
    with pytest.raises(
        CaseFailed, match=r"ScriptedCase\(what='raise'.*seed 4711.*ValueError: that is not"
    ) as failure:
        next(results)
    assert failure.value.case == fates[2]
    assert isinstance(failure.value.__cause__, ValueError)


def test_failure_cancels_queued_cases() -> None:
    started: list[int] = []
    release = threading.Event()

    def run_case(seed: int) -> int:
        started.append(seed)
        if seed == 0:
            raise ValueError("first")
        release.wait(LIMIT)
        return seed

    with ThreadPoolExecutor(1) as pool:
        with pytest.raises(CaseFailed, match="the case 0 failed"):
            next(sweep_on(pool, run_case, range(100)))
        release.set()
    assert started in ([0], [0, 1]), "queued cases ran after the failure"


@pytest.mark.long
def test_failure_terminates_hung_workers(tmp_path: Path) -> None:
    before = set(multiprocessing.active_children())
    fates = [ScriptedCase("raise", 0), *(ScriptedCase("hang", seed, str(tmp_path)) for seed in range(1, 9))]
    with pytest.raises(CaseFailed, match="seed 0"):
        list(sweep(run_scripted, fates, Where(jobs=2)))
    wait_until(lambda: set(multiprocessing.active_children()) <= before, "the processes to end")


@pytest.mark.long
def test_closing_a_sweep_terminates_its_workers(tmp_path: Path) -> None:
    before = set(multiprocessing.active_children())
    results = sweep(
        run_scripted,
        [ScriptedCase("return", 0), *(ScriptedCase("hang", seed, str(tmp_path)) for seed in range(9))],
        Where(jobs=2),
    )
    assert next(results) == 0
    results.close()
    wait_until(lambda: set(multiprocessing.active_children()) <= before, "the processes to end")


@pytest.mark.long
def test_worker_death_is_reported() -> None:
    with pytest.raises(CaseFailed, match=r"died while running ScriptedCase\(.*fewer --jobs"):
        list(
            sweep(
                run_scripted,
                [ScriptedCase("return", 0), ScriptedCase("die", 1), ScriptedCase("return", 2)],
                Where(jobs=2),
            )
        )


@pytest.mark.long
def test_sigint_aborts_the_sweep(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "tests.support.tiny_experiment", str(tmp_path)]
    with spawned(*command, cwd=ROOT, start_new_session=True, **CAPTURED) as process:
        wait_until(lambda: len(list(tmp_path.iterdir())) == 3, "all cases to begin")
        workers = [int(path.name) for path in tmp_path.iterdir()]
        # Signal the entire process group, as a terminal does.
        os.killpg(process.pid, signal.SIGINT)
        _, stderr = process.communicate(timeout=LIMIT)
        assert process.returncode in (-signal.SIGINT, 130), stderr
        assert stderr.count("Traceback") == 1, stderr
        wait_until(lambda: not any(map(is_running, workers)), f"workers {workers} to exit")


@pytest.mark.long
def test_workers_ignore_sigint() -> None:
    assert list(
        sweep(run_scripted, [ScriptedCase("check sigint", seed) for seed in range(3)], Where(jobs=2))
    ) == [1, 1, 1]
    assert list(sweep(run_scripted, [ScriptedCase("check sigint", 0)])) == [0], (
        "the parent must still handle SIGINT"
    )


def test_jobs_and_dask_options() -> None:
    @click.command()
    @options
    def command(where: Where) -> None:
        click.echo(repr(where))

    def output(*arguments: str) -> str:
        return CliRunner().invoke(command, arguments).output

    assert output("--jobs", "3") == "Where(jobs=3, dask=None)\n"
    assert output() == f"Where(jobs={os.cpu_count()}, dask=None)\n"
    assert output("--dask", "tcp://[::1]:9", "--jobs", "1") == "Where(jobs=1, dask='tcp://[::1]:9')\n"
    assert "0 is not in the range" in output("--jobs", "0")


# On a Dask cluster.


@pytest.fixture(scope="module")
def dask_address(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The address of a real scheduler with two workers, on ephemeral loopback ports."""
    pytest.importorskip("distributed", reason="the extra 'dask' is not installed")
    folder = tmp_path_factory.mktemp("dask")
    contact = folder / "scheduler.json"

    def start(name: str, program: str, *arguments: str) -> None:
        command = sys.executable, "-m", f"distributed.cli.dask_{program}", *arguments
        log = stack.enter_context((folder / f"{name}.log").open("wb"))
        env = os.environ | {"PYTHONPATH": str(ROOT)}
        stack.enter_context(spawned(*command, cwd=folder, env=env, stdout=log, stderr=log))

    def logs() -> str:
        return "".join(path.read_text() for path in sorted(folder.glob("*.log")))

    with ExitStack() as stack:
        common = "--host=127.0.0.1", "--no-dashboard", f"--scheduler-file={contact}"
        start("scheduler", "scheduler", "--port=0", *common)
        wait_until(lambda: contact.exists() and contact.read_text().strip(), logs)
        for name in ("first", "second"):
            start(name, "worker", "--nthreads=1", "--no-nanny", f"--local-directory={folder}", *common)
        wait_until(lambda: logs().count("Starting established connection") >= 4, logs)
        yield json.loads(contact.read_text())["address"]


@pytest.mark.long
def test_dask_gives_identical_results(dask_address: str, expected: list[list[Row]]) -> None:
    assert list(sweep(run, CASES, Where(dask=dask_address))) == expected


@pytest.mark.long
def test_experiment_writes_identical_files_on_dask(dask_address: str, tmp_path: Path) -> None:
    for name, where in (("here", Where()), ("dask", Where(dask=dask_address))):
        EXPERIMENT.carry_out(Scale(quick=True, seed=5), where, tmp_path / name)
    for file in ("rows.csv", "tables.md", "plot.svg"):
        assert (tmp_path / "dask" / file).read_bytes() == (tmp_path / "here" / file).read_bytes(), file


@pytest.mark.long
def test_error_identifies_the_failing_case_on_dask(dask_address: str) -> None:
    fates = [
        ScriptedCase("return", 0),
        ScriptedCase("raise", 77),
        *(ScriptedCase("return", seed) for seed in range(8)),
    ]
    with pytest.raises(CaseFailed, match=r"seed 77.*that is not right"):
        list(sweep(run_scripted, fates, Where(dask=dask_address)))


@pytest.mark.long
def test_schedule_search_runs_on_dask(dask_address, tmp_path):
    file = tmp_path / "test_mine.py"
    file.write_text(HEADER + BREAKS)
    found = search(f"{file}::test_it", 600.0, 0, Where(dask=dask_address), cases=2)
    assert found.played > 20
    assert [result.length for result in found.shortest.values()] == [2]


@pytest.mark.long
def test_unreachable_scheduler_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    pytest.importorskip("distributed", reason="the extra 'dask' is not installed")
    monkeypatch.setattr(sweeping, "DASK_TIMEOUT", 0.5)
    with socket.socket() as reserved:  # bound but not listening, so that no server can take the port
        reserved.bind(("127.0.0.1", 0))
        address = f"tcp://127.0.0.1:{reserved.getsockname()[1]}"
        with pytest.raises(click.ClickException, match=f"cannot reach a Dask scheduler at {address}"):
            list(sweep(run, CASES, Where(dask=address)))


@pytest.mark.long
@pytest.mark.parametrize("address", ["nonsense", "tcp://127.0.0.1", "127.0.0.1:8786", "tcp://h:port", ""])
def test_malformed_dask_address_is_rejected(address: str) -> None:
    pytest.importorskip("distributed", reason="the extra 'dask' is not installed")
    with pytest.raises(click.ClickException, match=r"expected an address such as tcp://"):
        list(sweep(run, CASES, Where(dask=address)))
