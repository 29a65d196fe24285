"""CI and the README's commands run on a copy of the working files, within their limits."""

import os
import subprocess
from pathlib import Path

import pytest
from click.testing import CliRunner

from checks import fresh_clone
from tests.checks.support import write


@pytest.fixture(autouse=True)
def _committed(checkout):
    write("edited", "old")
    write("deleted")
    subprocess.run(["git", "add", "."], check=True)
    author = ["-c", "user.name=test", "-c", "user.email=test@example.org", "-c", "commit.gpgsign=false"]
    subprocess.run(["git", *author, "commit", "--quiet", "--message", "first"], check=True)


def run_ci(script):
    write(".ci/run", f"#!/bin/sh -e\n{script}\n")
    Path(".ci/run").chmod(0o755)
    return CliRunner().invoke(fresh_clone.main, ["ci"], catch_exceptions=False)


def test_clone_has_the_history_and_the_working_files_but_nothing_ignored():
    write("edited", "new")
    write("build/ignored")
    os.remove("deleted")
    result = run_ci("git cat-file -e HEAD:deleted; grep -q new edited; test ! -e deleted; test ! -e build")
    assert result.exit_code == 0


def test_failure_or_delay_of_ci_fails(monkeypatch):
    assert "exited with status 3" in run_ci("exit 3").output
    monkeypatch.setattr(fresh_clone, "CI_MINUTES", 0)
    result = run_ci("true")
    assert result.exit_code == 1
    assert "passed, but took" in result.output


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can become another user")
@pytest.mark.parametrize(("second", "status"), [("touch file ~/file && git status -s", 0), ("false", 1)])
def test_readme_commands_run_as_an_ordinary_user(second, status):
    blocks = ['test "$(id -u)" != 0', second, "false"]
    write("README.md", "\n".join(f"```sh\n{block}\n```\n" for block in blocks))
    assert CliRunner().invoke(fresh_clone.main, ["readme"], catch_exceptions=False).exit_code == status
