"""The property tests of a web service and of a blocking program pass, and fail once the program is broken."""

import re
import subprocess
import sys

import pytest

from tests.support.manual import ROOT, blocks_of
from tests.support.waiting import LIMIT

SERVICE = "test_one_member_keeps_reporting"
WORKER = "test_blocking_workers_see_each_other"


def code_of(test):
    [code] = [block.code for block in blocks_of(ROOT / "docs" / "testing.md") if f"def {test}(" in block.code]
    return code


def run(script, folder):
    return subprocess.run(
        [sys.executable, "-W", "error", "-c", script],
        cwd=folder,
        capture_output=True,
        encoding="utf-8",
        timeout=5 * LIMIT,
        check=False,
    )


@pytest.mark.parametrize("test", [SERVICE, WORKER])
def test_sample_passes(tmp_path, test):
    code = re.sub(r"max_examples=\d+", "max_examples=4, derandomize=True", code_of(test))
    result = run(f"{code}\n{test}()", tmp_path)
    assert result.returncode == 0, result.stderr


@pytest.mark.parametrize(
    ("test", "correct", "broken"),
    [
        pytest.param(
            SERVICE,
            '"1s", report)',
            '"1s", report, key=ready.member_id)',
            id="every member runs the job",
        ),
        pytest.param(SERVICE, '"http://agents/status"', '"http://agents/missing"', id="calls fail"),
        pytest.param(WORKER, "time.sleep(1)", "time.sleep(1000)", id="the view is outdated"),
    ],
)
def test_sample_finds_a_bug(tmp_path, test, correct, broken):
    code = code_of(test)
    assert correct in code
    play = f"{test}.hypothesis.inner_test(Schedule(('alpha', 'beta', 'gamma'), (Crash('alpha'),)))"
    script = f"from gossipgroups.testing import Crash, Schedule\n{code.replace(correct, broken)}\n{play}"
    assert "the check still failed 30 s after" in run(script, tmp_path).stderr
