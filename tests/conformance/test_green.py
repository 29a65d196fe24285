"""The behaviours of threads and polled mode also hold under gevent and eventlet."""

import os
import subprocess
import sys
from importlib.util import find_spec

import pytest


@pytest.mark.long
@pytest.mark.parametrize("library", ["gevent", "eventlet"])
def test_behaviours_hold_under_a_monkey_patch(library, pytestconfig, tmp_path):
    if find_spec(library) is None:
        report = pytest.fail if os.environ.get("GOSSIPGROUPS_SERVERS") == "required" else pytest.skip
        report(f"needs the package {library}")
    command = [sys.executable, "-m", "tests.conformance.green", library]
    # The child inherits this test's captured output, so its report survives a timeout too.
    status = subprocess.call(
        [*command, "-v", "--tb=short", "--maxfail=3", "-p", "no:cacheprovider", f"--basetemp={tmp_path}"],
        cwd=pytestconfig.rootpath,
        env={name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")},
    )
    if status:
        pytest.fail(f"`python {' '.join(command[1:])}` exited with {status}; see its output", pytrace=False)
