"""CI and the README's commands run on a fresh clone of the commit, within their limits."""

import os
import platform
from pathlib import Path

import pytest
from click.testing import CliRunner

from tests.tools import fresh_clone
from tests.tools.conftest import commit

pytestmark = pytest.mark.usefixtures("checkout")
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can become another user")


def invoke(command):
    return CliRunner().invoke(fresh_clone.main, [command], catch_exceptions=False)


def commit_ci(script):
    commit({".ci/run": f"#!/bin/sh -e\n{script}\n"})


def test_clone_has_only_what_is_committed():
    commit({"edited": "old"})
    commit_ci("grep -q old edited; test ! -e untracked; git cat-file -e HEAD^")
    Path("edited").write_text("new")
    Path("untracked").touch()
    assert invoke("ci").exit_code == 0


def test_settings_of_the_caller_do_not_reach_the_clone(monkeypatch):
    for name in ("GOSSIPGROUPS_SEED_SHIFT", "TOXENV", "PYTHONPATH", "PYTHONHASHSEED"):
        monkeypatch.setenv(name, "7")
    commit_ci('test "$GOSSIPGROUPS_SEED_SHIFT$TOXENV$PYTHONPATH-$PYTHONHASHSEED" = -7')
    assert invoke("ci").exit_code == 0


def test_failure_or_delay_of_ci_fails(monkeypatch):
    commit_ci("exit 3")
    assert "exited with status 3" in invoke("ci").output
    monkeypatch.setattr(fresh_clone, "CI_MINUTES", 0)
    commit_ci("true")
    result = invoke("ci")
    assert result.exit_code == 1
    assert "passed, but took" in result.output


@needs_root
@pytest.mark.parametrize(
    ("first", "second", "status"),
    [
        ('test "$(id -u)" != 0', "touch file ~/file && git status -s", 0),
        (f"python3 -V | grep -F {platform.python_version()}", "true", 0),
        ("false", "true", 1),
        ("true", "false", 1),
        ("false\ntrue", "true", 1),
    ],
)
def test_readme_commands_run_as_an_ordinary_user(first, second, status):
    commit({"README.md": "\n".join(f"```sh\n{block}\n```\n" for block in (first, second, "false"))})
    assert invoke("readme").exit_code == status
