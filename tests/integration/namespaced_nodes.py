"""Starts and checks nodes on hosts that are network namespaces."""

import json
import subprocess
from typing import Any

from tests.support.hosts import PROGRAM, Host, Lab, members
from tests.support.process import Process
from tests.support.waiting import wait_until


def check(host: Host, *options: str, level: str = "wrong") -> dict[str, str]:
    """Run `check` on a host and return the messages at `level`, keyed by cause."""
    command = [*host.within, *PROGRAM, "check", "--json", *options]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    report: dict[str, Any] = json.loads(result.stdout)
    assert result.returncode == (not report["ok"]), result.stderr
    return {finding["cause"]: finding["text"] for finding in report["findings"] if finding["level"] == level}


def start(lab: Lab, host: Host, name: str, *options: str) -> Process:
    """Start a process that joins group `g` as `name`."""
    return lab.start(host, "--member-id", name, "--group", "g", *options)


def wait_for_convergence(processes: list[Process]) -> None:
    """Wait until every process sees all members."""

    def views() -> list[set[str]]:
        return [members(process, "g") for process in processes]

    wait_until(
        lambda: all(len(view) == len(processes) for view in views()), lambda: (views(), errors(processes))
    )


def errors(processes: list[Process]) -> list[list[str]]:
    return [process.errors for process in processes]
