"""Runs a program of the manual in a child process."""

import sys
from contextlib import contextmanager

from tests.support.process import spawned


@contextmanager
def terminal(command, folder):
    """Run a `python` command, and yield its process and a function that returns its lines so far."""
    log = folder / f"{command[-1]}.log"
    arguments = sys.executable, "-u", *command[1:]
    with log.open("w") as output, spawned(*arguments, cwd=folder, stdout=output, stderr=output) as process:
        yield process, lambda: log.read_text().splitlines()
