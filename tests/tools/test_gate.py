"""`.ci/gate` runs every stage on one commit."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.tools.conftest import ROOT, commit

STAGES = """
[tox]
labels = stages = first, second

[testenv]
skip_install = true
pass_env = *
set_env = VIRTUALENV_NO_SEED = true
allowlist_externals = sh

[testenv:{first,second}]
commands = sh {env_name}.sh
"""
PREPARED_MACHINE = "".join(
    f"{name}() {{ :; }}\n" for name in ("install_packages", "install_test_programs", "install_tox")
)
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="the gate needs root")


def run(*command, **variables):
    environment = {name: value for name, value in os.environ.items() if not name.startswith("TOX_")}
    environment["PATH"] = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    return subprocess.run(command, env=environment | variables, capture_output=True, text=True, check=False)


@pytest.fixture
def gate(checkout, tmp_path_factory):
    """Return a function that runs the gate of a project whose first stage fails."""
    commit(
        {
            ".ci/gate": (ROOT / ".ci/gate").read_text("utf-8"),
            ".ci/prepare.sh": PREPARED_MACHINE,
            "tox.ini": STAGES,
            "first.sh": "mkdir build; echo evidence > build/log; false",
            "second.sh": 'test "$PYTHONHASHSEED-$GOSSIPGROUPS_SEED_SHIFT" = 1-',
        }
    )
    scratch = tmp_path_factory.mktemp("scratch")
    return lambda *stages: run(".ci/gate", *stages, TMPDIR=str(scratch), GOSSIPGROUPS_SEED_SHIFT="7")


@needs_root
def test_every_stage_runs_after_a_failure_and_the_clone_is_kept(gate):
    result = gate()
    assert result.returncode != 0
    assert re.search(r"first: FAIL .*seconds\)\n +second: OK .*seconds", result.stdout)
    clone = re.search(r"The clone is kept in (.*)\.", result.stdout)[1]
    assert Path(clone, "build/log").read_text() == "evidence\n"


@needs_root
def test_stage_runs_alone_without_uncommitted_changes(gate):
    Path("second.sh").write_text("false")
    result = gate("second")
    assert result.returncode == 0
    assert "first" not in result.stdout
    assert "without the uncommitted changes" in result.stdout.splitlines()[-1]


def test_unknown_stage_is_refused(gate):
    result = gate("first,secnd")
    assert result.returncode == 2
    assert "no stage 'secnd'; name one of: first second" in result.stderr
