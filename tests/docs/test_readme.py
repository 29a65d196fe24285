"""Runs the README's program in two real processes, and compares the manual's samples with their output."""

import os
import re
import shlex
import subprocess
import sys
from contextlib import contextmanager

import pytest

from tests.docs.test_pages import ROOT, blocks_of
from tests.support.waiting import LIMIT, wait_until

pytestmark = pytest.mark.usefixtures("own_runtime_directory")

README = blocks_of(ROOT / "README.md")


def sessions_of(blocks):
    """Return the command and the output of each console block, without the comments beside the output."""
    found = []
    for block in blocks:
        if block.language == "console":
            command, *output = block.code.splitlines()
            found.append((shlex.split(command)[1:], [line.partition("#")[0].rstrip() for line in output]))
    return found


@contextmanager
def terminal(command, folder):
    """Run a `python` command, and yield its process and a function that returns its lines so far."""
    log = folder / f"{command[-1]}.log"
    with (
        log.open("w") as output,
        subprocess.Popen(
            [sys.executable, "-u", *command[1:]], cwd=folder, stdout=output, stderr=output
        ) as process,
    ):
        try:
            yield process, lambda: log.read_text().splitlines()
        finally:
            process.kill()


def without_random_values(lines):
    """Mask ports and node ids, and ignore the widths of columns, which depend on them."""
    return [re.sub(r"(?<=:)\d+|\b[0-9a-f]{16}\b|─+", "*", line).split() for line in lines]


def check_command(command, shown):
    """Repeat a query until it prints the sample, because a start is published after the job has begun."""
    printed = []

    def prints_sample():
        printed[:] = subprocess.check_output(
            [sys.executable, "-m", "gossipgroups.cli", *command[1:]],
            env=os.environ | {"COLUMNS": "120", "PYTHONUTF8": "1"},
            encoding="utf-8",
            timeout=LIMIT,
        ).splitlines()
        return without_random_values(printed) == without_random_values(shown)

    wait_until(prints_sample, printed)


def test_two_workers_print_what_the_manual_shows(tmp_path):
    [program] = [block.code for block in README if block.language == "python"]
    (tmp_path / "worker.py").write_text(program, encoding="utf-8")
    (first_command, first_shown), (second_command, second_shown) = sessions_of(README)
    queries = sessions_of(blocks_of(ROOT / "docs" / "cli.md"))
    assert queries

    with terminal(first_command, tmp_path) as (_, first_lines):
        wait_until(lambda: len(first_lines()) >= 2, first_lines)
        with terminal(second_command, tmp_path) as (second, second_lines):
            wait_until(second_lines, first_lines)
            assert first_lines() == first_shown[:-1], "the handover must precede the successor's start"
            for command, shown in queries:
                check_command(command, shown)
            second.kill()
            wait_until(lambda: len(first_lines()) >= len(first_shown), first_lines)
            assert (first_lines(), second_lines()) == (first_shown, second_shown)
