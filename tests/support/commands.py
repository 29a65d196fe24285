"""Runs the command line, in this process or in a child."""

import json
import os
import re
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import click
from click.testing import CliRunner, Result

from gossipgroups.cli.commands import gossipgroups as commands
from gossipgroups.cli.options import Connection
from tests.support.process import Process

SECONDS = 60.0
"""Generous timeout for operations that take under a second on an idle machine."""
RUN = (sys.executable, "-m", "gossipgroups.cli")
IN_A_TERMINAL = (
    sys.executable,
    "-c",
    "import os, pty, sys; sys.exit(os.waitstatus_to_exitcode(pty.spawn(sys.argv[1:])))",
    *RUN,
)
CONTROL = re.compile(r"[\x00-\x09\x0b-\x1f\x7f-\x9f]")
ESCAPES = re.compile(r"\x1b\[[0-9;?]*[A-Za-z]")


@contextmanager
def running(*arguments: str, command: tuple[str, ...] = RUN, **environment: str) -> Iterator[Process]:
    kept = {key: value for key, value in os.environ.items() if not key.startswith("GOSSIPGROUPS_")}
    process = Process(*command, *arguments, env=kept | environment)
    try:
        yield process
    finally:
        process.kill()


def invoke(*arguments: str, **environment: str) -> Result:
    return CliRunner().invoke(commands, list(arguments), env=environment)


def run_code(code: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, timeout=SECONDS, check=False
    )


def connection_of(
    decorate: Callable[[Callable[..., Any]], Callable[..., Any]], *arguments: str, **environment: str
) -> Connection:
    taken: list[Connection] = []

    def take(connection: Connection) -> None:
        taken.append(connection)

    result = CliRunner().invoke(click.command()(decorate(take)), list(arguments), env=environment)
    assert result.exit_code == 0, result.output
    return taken[0]


def taken_port() -> tuple[socket.socket, str]:
    holder = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    holder.bind(("127.0.0.1", 0))
    return holder, f"127.0.0.1:{holder.getsockname()[1]}"


def rows(*arguments: str) -> list[dict[str, Any]]:
    result = invoke(*arguments, "--json")
    assert result.exit_code == 0, result.output
    found: list[dict[str, Any]] = json.loads(result.stdout)
    return found
