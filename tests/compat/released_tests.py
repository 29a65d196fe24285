"""Runs the last release's own tests of the public API against this checkout. See `tox.ini`.

A failure is a broken promise, unless the test uses an internal name or pins a result that has been corrected.
Explain such a test in `SKIPPED`. Further arguments go to pytest.

These tests import about 140 internal paths, so a moved module breaks them at collection. Do not keep an alias
in the library for their sake. With the first such move, let `passes` rewrite the extracted files from a table
of moved names.
"""

import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from sims.scorecard.archive import ROOT, extract
from tests.support.releases import COMMITS

SUITES = ("api", "calling", "cli", "conformance", "jobs/api", "testing", "tooz", "web")
"""The folders in `tests`."""
INTERNAL = ("calling/rules",)
"""Their subfolders that test internal modules."""
SKIPPED = {
    "it pins a corrected result: the reconnections of `Clients` counted as calls": (
        "calling/test_counts.py::test_connection_that_cannot_be_opened_counts_as_an_outage",
    ),
    "it pins an error that httpx2 2.18.5 replaces with its own, also with the last release": (
        "calling/test_real_sockets.py::test_transport_of_the_wrong_kind_names_the_right_one",
    ),
}
"""The skipped tests by reason, such as `{"it disables a private method": ("api/test_x.py::test_y",)}`.

Empty this table after a release, whose own version of each test then runs.
"""


def passes(commit):
    with TemporaryDirectory() as name:
        folder = Path(name)
        # Some of these tests extract earlier releases from git.
        subprocess.run(["git", "clone", "--quiet", "--shared", "--no-checkout", ROOT, folder], check=True)
        extract(commit, folder, "tests", "examples", "sims", "docs", "pyproject.toml")
        (folder / "gossipgroups").symlink_to(ROOT / "gossipgroups")
        skipped = [
            f"--{'deselect' if '::' in test else 'ignore'}=tests/{test}"
            for tests in (INTERNAL, *SKIPPED.values())
            for test in tests
        ]
        options = ["-q", "-m", "not harness", "-n", "3", "--dist", "worksteal", *skipped, *sys.argv[1:]]
        suites = [f"tests/{suite}" for suite in SUITES]
        command = [sys.executable, "-m", "pytest", *options, *suites]
        return subprocess.run(command, cwd=folder, check=False).returncode == 0


if __name__ == "__main__":
    if not passes(COMMITS[-1]):
        raise SystemExit(f"tests of {COMMITS[-1]} fail; fix the library, or explain them in SKIPPED")
