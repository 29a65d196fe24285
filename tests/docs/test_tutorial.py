"""Follows the tutorial in a real shell, and compares the output with the page."""

import os
import re
import shutil
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from tests.docs.samples import ADVICE, TUTORIAL, tutorial_page
from tests.docs.test_pages import ROOT, blocks_of
from tests.support.waiting import LIMIT, free_port, wait_until

JOBS = "gossipgroups jobs --cluster chat 2>/dev/null"
MEMBER = r"\S+-\d+(?= +running)"
VARIABLE = rf"{MEMBER}|(?<=running shards )[-\d, ]+|─+|(?<=passed in ).*"
"""Member ids, the numbers of their shards, the width of a table, and durations."""
CONFTEST = """
from hypothesis import settings
settings.register_profile("repeatable", derandomize=True, database=None)
settings.load_profile("repeatable")
"""


def words_of(output):
    return re.sub(VARIABLE, "*", output).split()


@pytest.fixture
def shell(tmp_path, own_runtime_directory):
    """Return a function that runs a command in one bash process, and returns its standard output."""
    if not shutil.which("curl") or b"--rate" not in subprocess.check_output(["curl", "--help", "all"]):
        pytest.skip("needs curl 7.84 or later")
    (checkout := tmp_path / "checkout").mkdir()
    (checkout / "examples").symlink_to(ROOT / "examples")
    (tmp_path / "conftest.py").write_text(CONFTEST, "utf-8")
    port = free_port()
    environment = {
        **{name: value for name, value in os.environ.items() if name not in ("GOSSIP_URL", "CHAT_DATABASE")},
        "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",  # the reader has none of our plugins
        "PYTEST_ADDOPTS": f"--confcutdir={tmp_path}",
        "UVICORN_PORT": str(port),
        "no_proxy": "localhost",
    }
    with subprocess.Popen(
        ["bash"],
        cwd=checkout,
        env=environment,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        encoding="utf-8",
        start_new_session=True,
    ) as bash:

        def run(command):
            print(command.replace(":8000", f":{port}"), r"printf '\0'", sep="\n", file=bash.stdin, flush=True)
            output = ""
            while (character := bash.stdout.read(1)) != "\0":
                assert character, f"the shell exited in {command!r}"
                output += character
            return output

        try:
            yield run
        finally:
            with suppress(ProcessLookupError, PermissionError):
                os.killpg(bash.pid, signal.SIGKILL)


def test_listings_are_the_files_of_the_example():
    assert TUTORIAL.read_text("utf-8") == tutorial_page(), f"docs/tutorial.md is outdated; {ADVICE}"


def test_commands_print_what_the_page_shows(shell, tmp_path):
    """This also runs the example's property test, with and without the fencing check."""

    def wait_for_new_members(table, old):
        def is_shown():
            outputs.append(shell(JOBS))
            return words_of(outputs[-1]) == words_of(table) and old.isdisjoint(
                re.findall(MEMBER, outputs[-1])
            )

        outputs = []
        wait_until(is_shown, lambda: outputs[-1], 3 * LIMIT)
        return set(re.findall(MEMBER, outputs[-1]))

    install, *blocks = blocks_of(TUTORIAL)
    shell(install.code.splitlines()[-1])  # the other lines install the packages
    table, members = "", set()
    for block in blocks:
        if block.language == "python":
            (tmp_path / "tutorial" / block.code.split()[1]).write_text(block.code, "utf-8")
        elif block.language == "console":
            for command, shown in re.findall(r"^\$ (.*)((?:\n(?!\$ ).*)*)", block.code, re.M):
                if command == JOBS:
                    table, members = shown, wait_for_new_members(shown, members)
                    continue
                if command == "kill $! && wait":  # the restart must have replaced both workers
                    members = wait_for_new_members(table, members)
                assert words_of(shell(command)) == words_of(shown), f"{block}: {command}"
    assert members
