"""Runs the last two releases' own tests of the public API against this checkout. See `tox.ini`.

A failure is a broken promise, unless the test uses an internal name or pins a result that has been corrected.
Explain such a test in `SKIPPED`. Further arguments go to pytest.
"""

import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from sims.scorecard.archive import ROOT, extract
from tests.support.releases import COMMITS

SUITES = ("api", "calling", "cli", "conformance", "jobs/api", "testing", "tooz", "web")
"""The folders in `tests`. A release may predate some of them."""
INTERNAL = ("calling/rules",)
"""Their subfolders that test internal modules."""
SKIPPED = {
    "cd70f01a": {
        "its join_timeout of 5 s is too short for so many starts on a busy machine": (
            "api/test_blocking.py::test_concurrently_started_coordinators_discover_each_other",
        ),
        "their stand-in for grpcio is a mock, which the guards now call": (
            "testing/streams/test_faults.py::test_unsupported_use_is_refused_although_the_program_catches_it"
            "[use_grpc-grpcio]",
            "testing/test_verdicts.py::test_blocking_program_that_retries_with_grpcio_warns",
        ),
        "it expects an early switch of keys to split the cluster": (
            "cli/test_keys.py::test_keys_list_shows_node_cut_off_by_rotation",
        ),
        "its schedule now shrinks to the Start alone": (
            "testing/test_schedules.py::test_single_fault_schedules_can_include_a_restart",
        ),
    },
    "8b341762": {
        "its schedule now shrinks to the Start alone": (
            "testing/test_schedules.py::test_single_fault_schedules_can_include_a_restart",
        ),
        "a seed now shrinks to 0 or not at all, because each attempt costs a play": (
            "testing/test_strategies.py::test_failure_that_needs_no_fault_shrinks_to_no_step",
        ),
        "with few calls, a member's pause now also lasts for a number of calls": (
            "calling/test_transports.py::test_failing_member_is_avoided_reported_and_used_again",
        ),
        "it disables a private method, which is gone": (
            "calling/test_schedules.py::test_check_finds_a_call_that_hangs",
        ),
        "they compare the manual of that release with today's signatures": ("calling/test_reference.py",),
    },
}
"""Each release's skipped tests, by reason. The next release's version of such a test still runs."""


def passes(commit):
    with TemporaryDirectory() as name:
        folder = Path(name)
        extract(commit, folder, "tests", "examples", "sims", "docs", "pyproject.toml")
        (folder / "gossipgroups").symlink_to(ROOT / "gossipgroups")
        skipped = [
            f"--{'deselect' if '::' in test else 'ignore'}=tests/{test}"
            for tests in (INTERNAL, *SKIPPED.get(commit, {}).values())
            for test in tests
        ]
        options = ["-q", "-m", "not harness", "-n", "3", "--dist", "worksteal", *skipped, *sys.argv[1:]]
        suites = [f"tests/{suite}" for suite in SUITES if (folder / "tests" / suite).is_dir()]
        command = [sys.executable, "-m", "pytest", *options, *suites]
        return subprocess.run(command, cwd=folder, check=False).returncode == 0


if __name__ == "__main__":
    if failed := [commit for commit in COMMITS[-2:] if not passes(commit)]:
        raise SystemExit(f"tests of {', '.join(failed)} fail; fix the library, or explain them in SKIPPED")
