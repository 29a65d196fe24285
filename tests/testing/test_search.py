"""The standalone schedule search: `python -m gossipgroups.testing`."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

from gossipgroups.testing import search
from tests.support.waiting import LIMIT

TEST = """
from hypothesis import given, settings
import trio
from gossipgroups.testing import Crash, Pause
from gossipgroups.testing.strategies import PATIENT, schedules

HOSTS = ("one", "two", "three")

async def program(host):
    await trio.sleep_forever()

def two_are_up(up):
    return len(up) > 1

@settings(PATIENT, max_examples=20)
@given(schedules(HOSTS))
def test_breaks(schedule):
    schedule.play(program, after_calm=two_are_up, within=1)

@settings(PATIENT, max_examples=20)
@given(schedules(HOSTS, faults=[Crash]))
def test_holds(schedule):
    schedule.play(program, within=1)

def no_property():
    pass

@given(schedules(HOSTS))
def test_with_a_fixture(tmp_path, schedule):
    pass
"""


@pytest.fixture
def file(tmp_path: Path) -> Path:
    path = tmp_path / "test_mine.py"
    path.write_text(TEST)
    return path


def use_case_clock(monkeypatch):
    """Advance the search's clock by one second per finished case, and return the list of their results.

    With a real deadline, a busy machine may not finish a single case.
    """
    finished = []
    add = search.SearchResults.add

    def record(self, result):
        finished.append(result)
        return add(self, result)

    monkeypatch.setattr(search.SearchResults, "add", record)
    monkeypatch.setattr(search, "time", SimpleNamespace(monotonic=lambda: len(finished)))
    return finished


@pytest.fixture
def finished_cases(monkeypatch):
    monkeypatch.setattr(sys, "path", sys.path.copy())  # loading the test file extends it
    yield use_case_clock(monkeypatch)
    sys.modules.pop("test_mine", None)


def search_for_six_seconds(test):
    return CliRunner().invoke(search.main, [test, "--minutes", "0.1", "--jobs", "2"], catch_exceptions=False)


@pytest.mark.long
def test_shortest_failing_schedule_is_printed_as_an_example(file, finished_cases) -> None:
    result = search_for_six_seconds(f"{file}::test_breaks")
    assert result.exit_code == 1, result.output
    assert "AssertionError at test_mine.py:" in result.stdout
    assert "two_are_up does not hold" in result.stdout
    example = result.stdout.partition("@example(")[2].partition("\n)")[0]
    assert example.count("('") == 3, f"expected the hosts and two steps, got {example}"
    assert "steps applied:" in result.stdout


@pytest.mark.long
def test_search_stops_at_deadline_and_lists_unused_faults(file, finished_cases) -> None:
    result = search_for_six_seconds(f"{file}::test_holds")
    assert result.exit_code == 0, result.output
    assert len(finished_cases) in (6, 7)  # both workers may finish in the last poll
    assert "faults never applied: Stop, Partition, Cut, Pause, BadLines" in result.stdout


@pytest.mark.parametrize(
    ("where", "word"),
    [
        ("nowhere.py::test", "no such file"),
        ("{file}::no_property", "no function 'no_property' with"),
        ("{file}", "expected FILE.py::TEST"),
        ("{file}::test_with_a_fixture", "requires tmp_path: fixtures"),
    ],
)
def test_unsupported_test_is_rejected(file: Path, where: str, word: str) -> None:
    command = [sys.executable, "-m", "gossipgroups.testing", where.format(file=file)]
    result = subprocess.run(command, capture_output=True, text=True, timeout=LIMIT, check=False)
    assert result.returncode == 1
    assert word in result.stderr
