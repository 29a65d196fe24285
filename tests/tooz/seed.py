"""Runs `gossipgroups node` in a subprocess as a temporary seed."""

import json
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def running_seed() -> Iterator[str]:
    """Run a seed on a free loopback port and yield its address."""
    command = [sys.executable, "-m", "gossipgroups.cli", "node", "--alone", "--json"]
    arguments = ["--member-id", "seed", "--bind", "127.0.0.1:0"]
    with subprocess.Popen([*command, *arguments], stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout is not None
            address = json.loads(process.stdout.readline())["address"]
            assert isinstance(address, str)
            yield address
        finally:
            process.kill()
