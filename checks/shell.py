"""Runs a task's command with its output in a log, and lets it clean up after an interruption."""

from __future__ import annotations

import os
import shlex
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path


def run(command: str, log: Path, seed: int) -> int:
    """Return the command's exit status. `python` in the command is this interpreter."""
    environment = os.environ | {
        "SEED": str(seed),
        "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
    }
    log.parent.mkdir(parents=True, exist_ok=True)
    with log.open("w", encoding="utf-8") as output:
        print("$", command.replace("$SEED", str(seed)), file=output, flush=True)
        # Without the trap, the shell would exit at SIGINT before its command has cleaned up.
        script = f'trap "exit 130" INT; python() {{ {shlex.quote(sys.executable)} "$@"; }}; {command}'
        process = subprocess.Popen(
            ["bash", "-c", script],
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=subprocess.STDOUT,
            start_new_session=True,
        )
        try:
            return process.wait()
        except KeyboardInterrupt:
            _interrupt(process)
            raise


def _interrupt(process: subprocess.Popen[bytes]) -> None:
    """Pass Ctrl-C on, so that the command removes its network namespaces. A second Ctrl-C kills it."""
    try:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGINT)
        process.wait()
    except KeyboardInterrupt:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()
