"""Hypothesis profiles, the split into quick and long tests, and isolation between test processes."""

from __future__ import annotations

import logging
import os
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

import pytest
from hypothesis import HealthCheck, settings

if TYPE_CHECKING:
    from tests.support.hosts import Lab

settings.register_profile(
    "random",
    derandomize=False,
    print_blob=True,
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow],  # a busy machine must not fail a test
)
settings.register_profile("ci", settings.get_profile("random"), derandomize=True, database=None)
settings.load_profile(os.environ.get("HYPOTHESIS_PROFILE", "ci"))

# Shells start background jobs with SIGINT ignored, and our child processes would inherit that.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)

LONG_SUITES = ("tests/compat/", "tests/docs/", "tests/integration/", "tests/sims/")
SMOKE_TESTS = ("README.md", "tests/integration/test_processes.py", "tests/sims/test_explore.py")
"""Parts of the long suites that the quick run includes, except for their explicitly marked tests."""


def pytest_itemcollected(item):
    if item.nodeid.startswith(LONG_SUITES) and not any(name in item.nodeid for name in SMOKE_TESTS):
        item.add_marker(pytest.mark.long)


@pytest.fixture(autouse=True, scope="session")
def runtime_directory(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """A per-user directory of this test process alone, which child processes inherit.

    Without it, coordinators with no seeds would find those of parallel test processes and of the user.
    """
    directory = tmp_path_factory.mktemp("runtime")
    directory.chmod(0o700)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("XDG_RUNTIME_DIR", str(directory))
        yield str(directory)


@pytest.fixture
def internal_errors(_unexpected_errors):
    """The log records of errors that an `ErrorBoundary` has suppressed, for tests that inject some."""
    yield _unexpected_errors
    _unexpected_errors.clear()


@pytest.fixture(autouse=True)
def _unexpected_errors():
    """Fail every other test in which an `ErrorBoundary` suppresses an error."""
    records = []

    def collect(record):
        if isinstance(record.args, dict) and "component" in record.args:
            records.append(record)
        return True

    logger = logging.getLogger("gossipgroups")
    logger.addFilter(collect)
    yield records
    logger.removeFilter(collect)
    if records:
        raise AssertionError(records[0].getMessage()) from records[0].exc_info[1]


@pytest.fixture
def lab() -> Iterator[Lab]:
    """A place for hosts. The test is skipped where none can be made, unless networks are required."""
    from tests.support.hosts import Lab, what_is_missing  # here, as few test processes need it

    if missing := what_is_missing():
        if os.environ.get("GOSSIPGROUPS_NETWORKS") == "required":
            pytest.fail(missing)
        pytest.skip(missing)
    with Lab() as lab:
        yield lab


@contextmanager
def no_trace() -> Iterator[None]:
    """Measure no coverage: simulations of many nodes would take several times as long."""
    trace = sys.gettrace()
    sys.settrace(None)
    try:
        yield
    finally:
        sys.settrace(trace)


@pytest.fixture(scope="module")
def untraced() -> Iterator[None]:
    """Measure no coverage from here to the end of the module, nor in its own fixtures."""
    with no_trace():
        yield


@pytest.fixture
def untraced_test() -> Iterator[None]:
    """Measure no coverage in one test. The others of its module are what covers the code."""
    with no_trace():
        yield
