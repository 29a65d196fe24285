"""Follows the tutorial and the recipe for calls in a real shell, and compares the output with the page."""

import re
import shutil

import pytest

from tests.docs.test_pages import ROOT, blocks_of, exchanges_of
from tests.support.waiting import wait_until


def lines_of(output):
    """Drop durations and the indentation of pytest, and group the lines by the agent that printed them."""
    lines = re.sub(r"(?<=passed in ).*|(?<=\nE) +", "", output).strip().splitlines()
    return sorted(lines, key=lambda line: re.findall(r"^\[\w+\]", line))


@pytest.mark.parametrize("page", ["groups.md", "calling.md"])
def test_commands_print_what_the_page_shows(shell, tmp_path, page):
    folder, shown = tmp_path / "checkout", ""
    shutil.copy(ROOT / "examples" / "calling" / "recipe.py", folder)
    # As in a terminal, each line must be one write, so that the lines of two agents cannot mix.
    (folder / "sitecustomize.py").write_text("import sys; sys.stdout.reconfigure(line_buffering=True)")
    shell('unset PYTHONUNBUFFERED; export PYTHONPATH="$PWD:$PYTHONPATH"')
    printed = (folder / "terminal.log").read_text

    def is_shown():
        return lines_of(printed()) == lines_of(shown)

    for block in blocks_of(ROOT / "docs" / page):
        if block.language == "python":
            (folder / block.code.split()[1]).write_text(block.code, "utf-8")
        else:
            for command, output in exchanges_of(block):
                shell(f"{{ {command}\n}} >> terminal.log")
                shown += output
                wait_until(is_shown, printed)
    assert shown
