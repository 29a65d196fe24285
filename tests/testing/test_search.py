"""The standalone schedule search: `python -m gossipgroups.testing`."""

from __future__ import annotations

import subprocess
import sys
import time
from pathlib import Path

import pytest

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


def search(where: str, minutes: float = 0.1) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "gossipgroups.testing", where, "--minutes", str(minutes), "--jobs", "2"]
    return subprocess.run(command, capture_output=True, text=True, timeout=LIMIT, check=False)


@pytest.mark.long
def test_shortest_failing_schedule_is_printed_as_an_example(file: Path) -> None:
    result = search(f"{file}::test_breaks", minutes=0.2)
    assert result.returncode == 1, result.stderr
    assert "AssertionError at test_mine.py:" in result.stdout
    assert "two_are_up does not hold" in result.stdout
    example = result.stdout.partition("@example(")[2].partition("\n)")[0]
    assert example.count("('") == 3, f"expected the hosts and two steps, got {example}"
    assert "steps applied:" in result.stdout


@pytest.mark.long
def test_passing_search_lists_faults_never_applied(file: Path) -> None:
    began = time.monotonic()
    result = search(f"{file}::test_holds")
    assert result.returncode == 0, result.stderr
    assert 6 <= time.monotonic() - began < LIMIT
    assert "faults never applied: Stop, Partition, Cut, Pause, BadLines" in result.stdout


@pytest.mark.parametrize(
    ("where", "word"),
    [
        ("nowhere.py::test", "no such file"),
        ("{file}::no_property", "no function 'no_property' with"),
        ("{file}", "expected FILE.py::TEST"),
        ("{file}::test_with_a_fixture", "needs tmp_path: fixtures"),
    ],
)
def test_unsupported_test_is_rejected(file: Path, where: str, word: str) -> None:
    result = search(where.format(file=file))
    assert result.returncode == 1
    assert word in result.stderr
