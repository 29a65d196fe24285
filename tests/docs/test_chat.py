"""Follows the chat service's page in a real shell, and compares the output with the page."""

import re
import shutil
import subprocess

import pytest

from tests.support.manual import CHAT, blocks_of, exchanges_of
from tests.support.waiting import LIMIT, wait_until

QUERIES = ("gossipgroups jobs", "cat workers.log")
"""Commands that print the sample only once the processes in the background have caught up."""
MEMBER = r"\S+-\d+(?= +(?:running|joined|left))"
VARIABLE = rf"{MEMBER}|(?<=running shards )[-\d, ]+|─+|(?<=passed in ).*"
"""Member ids, the numbers of their shards, the width of a table, and durations."""


def words_of(output):
    return re.sub(VARIABLE, "*", output).split()


def test_commands_print_what_the_page_shows(shell):
    """This also runs the example's property test, with and without the fencing check."""
    if not shutil.which("curl") or b"--rate" not in subprocess.check_output(["curl", "--help", "all"]):
        pytest.skip("needs curl 7.84 or later")

    def wait_for_output(command, shown):
        def is_shown():  # in any order, because the workers start and stop concurrently
            outputs.append(shell(command))
            return sorted(words_of(outputs[-1])) == sorted(words_of(shown))

        outputs = []
        wait_until(is_shown, lambda: outputs[-1], 3 * LIMIT)

    install, *blocks = blocks_of(CHAT)
    shell(install.code.splitlines()[-1])  # the other lines install the packages
    for block in blocks:
        for command, shown in exchanges_of(block):
            if command.startswith(QUERIES):
                wait_for_output(command, shown)
            else:
                assert words_of(shell(command)) == words_of(shown), f"{block}: {command}"
