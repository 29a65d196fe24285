"""Drives `python -m checks` with a given list of tasks."""

import subprocess
from contextlib import chdir, contextmanager
from pathlib import Path

from click.testing import CliRunner

from checks.command import main

ROOT = Path(__file__).parents[2]


def write(path, text=""):
    Path(path).parent.mkdir(parents=True, exist_ok=True)
    Path(path).write_text(text, "utf-8")


@contextmanager
def enter_new_checkout(folder):
    """Make the folder an empty repository, and the working directory."""
    with chdir(folder):
        subprocess.run(["git", "init", "--quiet"], check=True)
        write(".gitignore", "/build/\n")
        yield folder


def invoke(tasks, *arguments):
    return CliRunner().invoke(main, arguments, obj=tasks, catch_exceptions=False)


def outdated(tasks, *arguments):
    """Return the names that `--list` shows."""
    *lines, _total = invoke(tasks, "--list", *arguments).output.splitlines()
    return {line.split()[0] for line in lines}
