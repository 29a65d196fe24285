"""The search's subprocess: a pytest session that runs the selected test once for each seed of a batch.

It controls hypothesis only through public interfaces: a settings profile, `seed` and `inner_test`.
"""

import faulthandler
import functools
import inspect
import os
import sys
import traceback
import unittest
from collections import Counter
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any, cast

import hypothesis
import pytest
from hypothesis.errors import HypothesisException, Unsatisfiable

from gossipgroups.errors import first_exception
from gossipgroups.testing import strategies
from gossipgroups.testing.schedule import Schedule, played
from gossipgroups.testing.search_batch import Assignment, CaseResult, Collected, Message, Refused, Running
from gossipgroups.testing.steps import Wait

SETTINGS = hypothesis.settings(
    max_examples=20,
    deadline=None,
    # Without explicit examples, because one that fails would end every case before it generated anything.
    phases=(hypothesis.Phase.generate, hypothesis.Phase.shrink),
    report_multiple_bugs=False,
    suppress_health_check=list(hypothesis.HealthCheck),
    print_blob=False,
)
"""The defaults during a search. Values in the test's own `@settings` take precedence."""
MAX_EXAMPLES = 100
"""Ends a passing case whatever its `max_examples`, so that other lengths and parameters get their turn."""
MAX_LENGTHS = (2**16, 4, 2)
"""Limits on the number of faults per schedule. Successive cases of a test cycle through them."""
LIBRARIES = {*sys.stdlib_module_names, "_pytest", "gossipgroups", "hypothesis", "pluggy", "tooz", "trio"}
"""Packages to skip when looking for user code in a traceback."""
MAX_FRAMES = 4


class EndOfCase(BaseException):
    """Interrupts hypothesis, which would treat an `Exception` as a failure to shrink."""


class Worker:
    """A pytest plugin that replaces the test loop with the cases of a batch."""

    def __init__(self, connection: Connection, batch: Assignment) -> None:
        self._connection = connection
        self._batch = batch
        self._stderr = os.dup(sys.stderr.fileno())  # pytest redirects the original
        self._collection_problems: list[str] = []
        self._case = CaseResult(batch.test, batch.seeds.start)
        self._examples = 0
        self._has_passed = self._was_ended = False
        self.finished = False
        """Whether the parent has the batch's complete outcome, even if that is a failure or a refusal."""
        self._reset_watchdog()

    def _reset_watchdog(self) -> None:
        # This timer needs neither the GIL nor the parent, so it also ends a hang in C code or in an orphan.
        faulthandler.dump_traceback_later(self._batch.timeout, exit=True, file=self._stderr)

    def _send(self, message: Message | Running) -> None:
        self._reset_watchdog()
        with suppress(OSError):  # the parent has died, which `_should_stop` detects
            self._connection.send(message)

    def _should_stop(self) -> bool:
        return self._connection.poll()  # either a request to stop or the end of the stream

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_load_initial_conftests(self, early_config: pytest.Config, args: list[str]) -> Generator[None]:
        """Turn off pytest-xdist and pytest-cov, which a project's `addopts` often enable."""
        if hasattr(early_config.known_args_namespace, "numprocesses"):
            args.append("--numprocesses=0")
        early_config.known_args_namespace.cov_source = []
        return (yield)

    @pytest.hookimpl(optionalhook=True, tryfirst=True)
    def pytest_timeout_set_timer(self) -> bool:
        """Turn off pytest-timeout, whose limit would have to cover a whole case, including shrinking."""
        return True

    @pytest.hookimpl(tryfirst=True)
    def pytest_collection(self, session: pytest.Session) -> None:
        """Override any profile that a conftest.py loaded, and accept a test without the `test` prefix."""
        hypothesis.settings.load_profile("gossipgroups-search")
        name = self._batch.test.partition("::")[2].partition("[")[0].rpartition("::")[2]
        session.config.addinivalue_line("python_functions", name)

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        """Record import errors and skipped modules."""
        if not report.passed:
            self._collection_problems.append(_skip_reason(report) if report.skipped else report.longreprtext)

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        """Run one case for each seed."""
        tests = [item for item in session.items if _is_searchable(item)]
        if not tests or self._collection_problems:
            return True
        self._send(Collected(tuple(map(_name, tests))))
        for seed in self._batch.seeds:
            if self._should_stop():
                break
            turn, index = divmod(seed, len(tests))
            test, following = tests[index], tests[(index + 1) % len(tests)]
            strategies.drawing.most = MAX_LENGTHS[turn % len(MAX_LENGTHS)]
            # pytest keeps the fixtures that the next node shares, so a test must not follow itself.
            self._run_case(test, seed, cast(pytest.Item, test.parent) if following is test else following)
        self.finished = True
        return True

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        """Explain why no case ran, if so."""
        if self._collection_problems:
            problem = "\n".join(self._collection_problems)
        elif not session.items:
            problem = "pytest found no test with that name"
        elif not any(map(_is_searchable, session.items)):
            problem = "expected a test with hypothesis's @given"
        else:
            return
        self._send(Refused(f"cannot search {self._batch.test}: {problem}"))
        self.finished = True

    def _run_case(self, test: pytest.Item, seed: int, following: pytest.Item) -> None:
        self._case = CaseResult(_name(test), seed)
        self._examples = 0
        self._has_passed = self._was_ended = False
        played.count, played.happened, played.warning = 0, Counter(), ""
        self._send(Running(self._case))
        _remove_skip_markers(test)
        function = _given_function(test)
        hypothesis.seed(seed)(function)
        inner = function.hypothesis.inner_test
        function.hypothesis.inner_test = self._observed(inner)
        try:
            test.ihook.pytest_runtest_protocol(item=test, nextitem=following)
        finally:
            function.hypothesis.inner_test = (
                inner  # also removes the wrapper that pytest-trio adds in each run
            )
        self._send(replace(self._case, played=played.count, happened=played.happened, warning=played.warning))

    def _observed(self, inner: Callable[..., Any]) -> Callable[..., Any]:
        """Wrap the body of a test, which hypothesis calls once for each example."""

        def run(*args: Any, **kwargs: Any) -> None:
            with self._example((*args, *kwargs.values())):
                inner(*args, **kwargs)

        async def run_async(*args: Any, **kwargs: Any) -> None:
            with self._example((*args, *kwargs.values())):
                await inner(*args, **kwargs)

        return functools.wraps(inner)(run_async if inspect.iscoroutinefunction(inner) else run)

    @contextmanager
    def _example(self, arguments: Iterable[object]) -> Iterator[None]:
        if self._should_stop() or (self._examples >= MAX_EXAMPLES and not self._case.location):
            self._was_ended = True
            raise EndOfCase
        self._examples += 1
        schedule = next((value for value in arguments if isinstance(value, Schedule)), None)
        report = (
            "" if schedule is None else f"to keep this case, paste it above the test:\n@example({schedule!r})"
        )
        case = self._case
        self._send(
            Running(
                CaseResult(case.test, case.seed, played.count, played.happened, "", report, _length(schedule))
            )
        )
        played.latest = None
        try:
            yield
        except HypothesisException, unittest.SkipTest:
            raise
        except (Exception, SystemExit, pytest.fail.Exception) as error:
            # Kept in case the search ends before hypothesis reports the failure.
            if not case.location or _length(played.latest) <= case.length:
                self._record_failure(error, "the search ended before this schedule was fully shrunk")
            raise
        self._has_passed = True
        if self._examples == 1:
            # Every seed starts with the same minimal example, which must not use up a small `max_examples`.
            hypothesis.reject()

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_runtest_makereport(
        self, call: pytest.CallInfo[None]
    ) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        """Record the outcome of the setup, the test or the teardown."""
        report = yield
        error = None if call.excinfo is None else call.excinfo.value
        if report.skipped:
            self._case = replace(self._case, skipped=_skip_reason(report))
        elif error is not None and call.when == "call":
            # hypothesis can replace `EndOfCase` with a complaint that the interrupted example drew no data.
            # It reports `Unsatisfiable` if the only possible example is the one that `_example` rejects.
            if not self._was_ended and not (self._has_passed and isinstance(error, Unsatisfiable)):
                self._record_failure(error)
        elif error is not None and not self._case.location:
            self._case = replace(self._case, location=f"error in {call.when}", report=report.longreprtext)
        return report

    @pytest.hookimpl(wrapper=True)
    def pytest_exception_interact(self) -> Generator[None]:
        """Restart the watchdog, which pytest cancels after a failure."""
        yield
        self._reset_watchdog()

    def _record_failure(self, error: BaseException, *remarks: str) -> None:
        lines = (*_describe(error), *remarks)
        self._case = replace(
            self._case,
            location=failure_location(first_exception(error)),
            report="\n".join(lines),
            length=_length(played.latest),
        )


def failure_location(error: BaseException) -> str:
    """Identify a failure by its exception type and the innermost line of user code in its traceback."""
    location = type(error).__name__
    if frames := _user_frames(error):
        location += f" at {Path(frames[-1].filename).name}:{frames[-1].lineno}"
    folders = [Path(frame.filename).parent for frame in traceback.extract_tb(error.__traceback__, -1)]
    if isinstance(error, AssertionError) and folders == [Path(__file__).parent]:
        # Checks that return a falsy value all fail at the call of `play`, and differ only in the message.
        location += f": {str(error).partition(';')[0]}"
    return location


def _user_frames(error: BaseException) -> traceback.StackSummary:
    """Return the innermost frames of a traceback that do not belong to a library."""
    frames = [
        (frame, line)
        for frame, line in traceback.walk_tb(error.__traceback__)
        if str(frame.f_globals.get("__name__")).partition(".")[0] not in LIBRARIES
        # The worker's own module is `__main__`.
        and frame.f_code.co_filename != __file__
    ]
    return traceback.StackSummary.extract(frames[-MAX_FRAMES:])


def _describe(error: BaseException) -> Iterator[str]:
    """Yield an exception's frames, message and notes. pytest-trio and hypothesis put the cause in a group."""
    yield from map(str.rstrip, _user_frames(error).format())
    yield f"{type(error).__name__}: {error}"
    for member in error.exceptions if isinstance(error, BaseExceptionGroup) else ():
        yield from _describe(member)
    yield from getattr(error, "__notes__", ())


def _is_searchable(item: pytest.Item) -> bool:
    test = _given_function(item)
    # A state machine counts as a hypothesis test, but has no `inner_test`.
    return hasattr(getattr(test, "hypothesis", None), "inner_test")


def _given_function(item: pytest.Item) -> Any:
    """Return the function that `@given` created. Decorators such as `mock.patch` only copy its attributes."""
    function: Any = getattr(item, "function", None)
    while hasattr(getattr(function, "__wrapped__", None), "hypothesis"):
        function = function.__wrapped__
    return function


def _remove_skip_markers(item: pytest.Item) -> None:
    """Run a test that the user named even if ordinary runs skip it. Skipped parameters stay skipped."""
    kept = item.callspec.marks if hasattr(item, "callspec") else ()
    for node in item.listchain():
        node.own_markers[:] = [
            marker for marker in node.own_markers if marker.name not in ("skip", "skipif") or marker in kept
        ]


def _name(item: pytest.Item) -> str:
    return item.nodeid.partition("::")[2]


def _skip_reason(report: pytest.CollectReport | pytest.TestReport) -> str:
    if not isinstance(report.longrepr, tuple):
        return "Skipped"
    _, _, reason = report.longrepr
    return reason


def _length(schedule: Schedule | None) -> int:
    return 0 if schedule is None else sum(not isinstance(step, Wait) for step in schedule.steps)


def main(descriptor: int, scratch: Path) -> int:
    """Run the batch that arrives on the connection, and return the exit status."""
    os.set_inheritable(descriptor, False)
    connection = Connection(descriptor)
    batch: Assignment = connection.recv()
    hypothesis.settings.register_profile("gossipgroups-search", SETTINGS)
    strategies.PATIENT = SETTINGS  # tests that derive their settings from it bypass the profile
    # pytest omits this directory for a test in a package, but a script there can import its neighbours.
    sys.path.append(str(Path(batch.test.partition("::")[0]).absolute().parent))
    arguments = [
        *("-m", "", "-k", "", "--runxfail"),  # the user chose this test, whatever `addopts` selects
        *(f"--basetemp={scratch / 'tmp'}", "-o", f"cache_dir={scratch / 'cache'}", "--junitxml="),
        *("-o", "faulthandler_timeout=0", "--quiet", "--tb=short", "--color=no"),
        # This module imports hypothesis before pytest can, which `filterwarnings = error` would make fatal.
        *("-W", "ignore:Module already imported:pytest.PytestAssertRewriteWarning"),
    ]
    worker = Worker(connection, batch)
    status = pytest.main([*arguments, batch.test], plugins=[worker])
    return 0 if worker.finished else int(status) or 1


if __name__ == "__main__":
    sys.exit(main(int(sys.argv[1]), Path(sys.argv[2])))
