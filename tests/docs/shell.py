"""Finds the manual's shell commands, and runs them."""

import subprocess
import sys

from tests.support.manual import ROOT, blocks_of
from tests.support.waiting import LIMIT


def sample(page, text):
    """Return the page's first block that contains the text."""
    return next(block for block in blocks_of(ROOT / "docs" / page) if text in block.code)


def run(command, folder):
    program, *arguments = command
    module = ["-m", "gossipgroups.cli"] if program == "gossipgroups" else []
    result = subprocess.run(
        [sys.executable, *module, *arguments],
        cwd=folder,
        capture_output=True,
        encoding="utf-8",
        timeout=5 * LIMIT,
        check=False,
    )
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout
