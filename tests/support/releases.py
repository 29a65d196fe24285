"""Clusters whose processes run the code of different releases.

A test that fails shows the log of its cluster: what each process was told to do, what it printed, and when.
"""

from __future__ import annotations

import io
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from zipfile import ZipFile

import pytest

import gossipgroups
from tests.support.waiting import LIMIT, wait_until

COMMITS = ("d0d57af", "1eb9aff")
"""The released commits, oldest first."""
PROGRAM = Path(__file__).with_name("release_process.py")
GROUP = "workers"
"""The group that all processes watch and join."""
CONFIG = {
    "probe_period": 1.0,
    "probe_timeout": 0.6,
    "probe_timeout_min": 0.6,
    "silent_timeout": 10_000.0,
    "suspicion_multiplier": 10_000.0,
    "leave_timeout": LIMIT,
}
"""Nobody is suspected for being slow, as processes of a busy machine are. Nobody fails for being silent: a
killed process is found by its closed port, within about a `probe_period`, or too late for the test."""


@dataclass(frozen=True)
class Release:
    """The code of one release."""

    name: str
    folder: Path
    """Where its packages `gossipgroups` and `sims` are."""

    @classmethod
    def from_git(cls, commit: str, folder: Path) -> Release:
        """Extract the packages of a commit into a folder.

        Skips the test if the commit is unavailable, or fails it with GOSSIPGROUPS_RELEASED=required.
        """
        unavailable = pytest.fail if os.environ.get("GOSSIPGROUPS_RELEASED") == "required" else pytest.skip
        git = shutil.which("git")
        if git is None:
            unavailable("needs git, and a checkout")
        command = [git, "archive", "--format=zip", commit, "gossipgroups", "sims"]
        archive = subprocess.run(command, cwd=PROGRAM.parents[2], capture_output=True, check=False)
        if archive.returncode != 0:
            unavailable(
                f"needs a git checkout with commit {commit}: in a shallow one, run `git fetch --unshallow` "
                f"({archive.stderr.decode(errors='replace').strip()})"
            )
        with ZipFile(io.BytesIO(archive.stdout)) as files:
            files.extractall(folder)
        return cls(commit, folder)

    @property
    def environment(self) -> dict[str, str]:
        """For processes that run this code, whatever else is installed."""
        # Coverage would import and measure the package of the tree.
        kept = {name: value for name, value in os.environ.items() if not name.startswith("COV")}
        return kept | {"PYTHONPATH": str(self.folder)}

    def run(self, *arguments: str | Path) -> str:
        """Run Python with this code. Returns the output."""
        command = [sys.executable, "-P", *map(str, arguments)]
        done = subprocess.run(
            command, env=self.environment, capture_output=True, text=True, timeout=LIMIT, check=False
        )
        assert done.returncode == 0, f"{self.name} code, {arguments}: {done.stderr}"
        return done.stdout

    def run_cli(self, *arguments: str | Path) -> str:
        """Run the command line `gossipgroups` of this release. Returns its output."""
        return self.run("-m", "gossipgroups.cli", *arguments)


PRESENT = Release("present", Path(gossipgroups.__file__).parents[1])


class Launcher:
    """Starts processes of one release. Only the first has to import its code, which takes longest."""

    def __init__(self, release: Release) -> None:
        self._release = release
        self._socket, requests = socket.socketpair()
        self._socket.settimeout(LIMIT)
        with requests:
            self._process = subprocess.Popen(
                [sys.executable, "-P", str(PROGRAM)], env=release.environment, stdin=requests.fileno()
            )

    def start(self) -> tuple[int, socket.socket]:
        """Start a process. Returns its id, and the socket that it reads and writes."""
        ours, theirs = socket.socketpair()
        try:
            with theirs:
                socket.send_fds(self._socket, [b"+"], [theirs.fileno()])
            return int(self._socket.recv(20)), ours
        except (OSError, ValueError):
            ours.close()
            raise AssertionError(
                f"the {self._release.name} code does not start: standard error may say why"
            ) from None

    def stop(self) -> None:
        """Start no more processes. Those that run go on."""
        self._socket.close()
        self._process.wait(LIMIT)


class Process:
    """One coordinator in a process of its own, which runs the code of a release."""

    def __init__(
        self, member_id: str, release: Release, launcher: Launcher, log: Callable[[str], None]
    ) -> None:
        self.member_id = member_id
        self.release = release
        self.printed: list[dict[str, Any]] = []
        self.expected: list[tuple[str, str]] = []
        """What callbacks must have reported: members, each with "joined" or the reason why it left."""
        self._log = log
        self._answered = 0
        self._pid, self._socket = launcher.start()
        self._lines = self._socket.makefile(encoding="utf-8", errors="replace")
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def __str__(self) -> str:
        return f"{self.member_id} ({self.release.name})"

    def _read(self) -> None:
        for line in self._lines:
            self._log(f"{self}: {line.rstrip()}")
            if line.startswith("{"):
                self.printed.append(json.loads(line))

    def _write(self, line: object) -> None:
        text = json.dumps(line)
        self._log(f"{self} is told: {text}")
        self._socket.sendall(text.encode() + b"\n")

    def select(self, *keys: str) -> list[dict[str, Any]]:
        """What it has printed that has one of these keys."""
        return [each for each in list(self.printed) if any(key in each for key in keys)]

    def _wait_for_line(self, count: int, *keys: str) -> dict[str, Any]:
        """Wait until it has printed so many objects with one of these keys. Returns the last of them."""
        wait_until(
            lambda: len(self.select(*keys)) >= count or not self._reader.is_alive(),
            f"{self} prints {' or '.join(keys)}",
        )
        found = self.select(*keys)
        assert len(found) >= count, f"{self} has ended, and has not printed {' or '.join(keys)}"
        return found[count - 1]

    def open(self, settings: dict[str, Any]) -> None:
        """Open its coordinator, and see that it runs the code that it should."""
        self._write({"member_id": self.member_id, "config": CONFIG, "join_timeout": LIMIT} | settings)
        code = self._wait_for_line(1, "ready")["code"]
        assert code == str(self.release.folder), f"{self} runs the code in {code}"

    @property
    def address(self) -> str:
        """Where its coordinator is."""
        address: str = self._wait_for_line(1, "ready")["ready"]
        return address

    @property
    def node_id(self) -> str:
        """The id of its node."""
        node_id: str = self._wait_for_line(1, "ready")["node_id"]
        return node_id

    def do(self, *command: object) -> Any:
        """Have a command carried out. Returns its result."""
        self._write(command)
        self._answered += 1
        answer = self._wait_for_line(self._answered, "result", "error")
        assert "error" not in answer, f"{self}, {command}: {answer['error']}"
        return answer["result"]

    def wait_for(self, what: str, expected: object) -> Any:
        """Wait until its coordinator holds what is expected, or for long enough. Returns what it holds."""
        return self.do("wait", what, expected, LIMIT / 2)

    def stop(self) -> None:
        """Let its coordinator leave."""
        self._socket.shutdown(socket.SHUT_WR)
        self._wait_for_line(1, "stopped")
        self.kill()

    def kill(self) -> None:
        """End it with SIGKILL if it still runs, and read what it has printed."""
        if self._reader.is_alive():
            with suppress(ProcessLookupError):
                os.kill(self._pid, signal.SIGKILL)
        self._reader.join(LIMIT)
        self._lines.close()
        self._socket.close()


class Cluster:
    """Processes that are members of one group, and what they must report and hold after each change."""

    def __init__(self, name: str, settings: dict[str, Any]) -> None:
        self.running: dict[str, Process] = {}
        self._processes: list[Process] = []
        """All, also those that have ended."""
        self.groups: dict[str, dict[str, Any]] = {}
        """All groups, each with its members and their capabilities."""
        self.log: list[str] = []
        self._settings = {"cluster": name} | settings
        self._launchers: dict[str, Launcher] = {}
        self._killed: set[str] = set()
        """The ids of killed nodes, which alone may be suspected and fail."""
        self._replaced: set[str] = set()
        """Members that were killed and back at once. Others report the leave as converged or not, and the new
        process may report that the old one joined and failed: it depends on who had noticed the kill."""
        self._began = time.monotonic()

    def write_log(self, line: str) -> None:
        """Add a line, with its time."""
        self.log.append(f"{time.monotonic() - self._began:7.3f}  {line}")

    def start(self, member_id: str, release: Release, **settings: Any) -> None:
        """Start a process that watches the group and joins it. The first one creates it."""
        if release.name not in self._launchers:
            self._launchers[release.name] = Launcher(release)
        process = Process(member_id, release, self._launchers[release.name], self.write_log)
        self._processes.append(process)
        self.running[member_id] = process
        process.open(self._settings | settings)
        if self.groups:
            self._check_groups(process)  # callbacks report what comes after this
        else:
            self.create(member_id, GROUP)
        process.do("watch", GROUP)
        self.join(member_id)

    def stop(self, member_id: str) -> str:
        """Let a process leave. Returns its address, which is free then."""
        process = self.running.pop(member_id)
        address = process.address
        process.stop()
        del self.groups[GROUP][member_id]
        self._expect(member_id, "left")
        return address

    def restart(self, member_id: str, release: Release) -> None:
        """Let a process leave, and start one of another release at its address."""
        self.write_log(f"--- {member_id} changes over to the {release.name} code")
        address = self.stop(member_id)
        self.check()
        self.start(member_id, release, bind=address)
        self.check()

    def kill(self, member_id: str) -> None:
        """End a process with SIGKILL."""
        self._kill(member_id)
        self._expect(member_id, "failed")

    def kill_and_start(self, member_id: str, release: Release) -> None:
        """End a process with SIGKILL, and start the next before the others have noticed."""
        self._kill(member_id)
        self._replaced.add(member_id)
        self.start(member_id, release)
        self.check()

    def _kill(self, member_id: str) -> None:
        process = self.running.pop(member_id)
        self.write_log(f"--- {process} is killed")
        self._killed.add(process.node_id)
        process.kill()
        del self.groups[GROUP][member_id]

    def create(self, by: str, group: str) -> None:
        """Let a member create a group."""
        self.groups[group] = {}
        self._change(by, "create", group)

    def delete(self, by: str, group: str) -> None:
        """Let a member delete a group."""
        del self.groups[group]
        self._change(by, "delete", group)

    def join(self, member_id: str) -> None:
        """Let a member join the group."""
        self.groups[GROUP][member_id] = capabilities = {"release": self.running[member_id].release.name}
        self._expect(member_id, "joined")
        self._change(member_id, "join", GROUP, capabilities)

    def update(self, member_id: str, capabilities: object) -> None:
        """Let a member change its capabilities."""
        self.groups[GROUP][member_id] = capabilities
        self._change(member_id, "update", GROUP, capabilities)

    def remove(self, by: str, member_id: str) -> None:
        """Let a member take another one out of the group."""
        del self.groups[GROUP][member_id]
        self._expect(member_id, "left")
        self._change(by, "leave", GROUP, member_id)

    def _expect(self, member_id: str, change: str) -> None:
        for process in self.running.values():
            process.expected.append((member_id, change))

    def _change(self, by: str, *command: object) -> None:
        """Carry out a command, and see that it converges."""
        process = self.running[by]
        assert process.do(*command) is True, f"{process}, {command}: did not converge"
        for each in self.running.values():
            self._check_groups(each)

    def _check_groups(self, process: Process) -> None:
        # A node tells others that it holds a view just before its getters show it.
        held = process.wait_for("groups", self.groups)
        assert held == self.groups, f"{process} holds the groups {held}, not {self.groups}"

    def check_keys(self, key_ids: list[str]) -> None:
        """Wait until each node knows that each holds these keys, and seals with the first."""
        expected = [key_ids] * len(self.running)
        for process in self.running.values():
            held = process.wait_for("keys", expected)
            assert held == expected, f"{process} knows that nodes hold the keys {held}, not {expected}"

    def check(self) -> None:
        """Wait until all changes are reported. Nothing else may be, and nobody may fail but the killed."""
        for process in self.running.values():
            wait_until(
                lambda: len(self._reported(process)) >= len(process.expected),  # noqa: B023
                lambda: f"{process} reports {process.expected}, but only {self._reported(process)}",  # noqa: B023
            )
            reported = self._reported(process)
            assert reported == process.expected, f"{process} reports {reported}, not {process.expected}"
            for each in process.select("event"):
                assert each.get("converged", True), f"{process} reports without convergence: {each}"
                if each["event"] in ("NodeSuspected", "NodeFailed"):
                    assert each["node_id"] in self._killed, f"{process} reports of a running node: {each}"

    def _reported(self, process: Process) -> list[tuple[str, str]]:
        """What the callbacks of a process have reported, in the form of `expected`."""
        changes = []
        for each in process.select("callback"):
            change = each.get("reason", "joined")
            if each["member_id"] in self._replaced and (change == "failed" or not each["converged"]):
                continue
            assert each["converged"], f"{process} reports without convergence: {each}"
            changes.append((each["member_id"], change))
        return changes

    def end(self) -> None:
        """End all processes, and print the log."""
        for process in self._processes:
            process.kill()
        for launcher in self._launchers.values():
            launcher.stop()
        print("\n".join(self.log))


@contextmanager
def cluster(name: str, **settings: Any) -> Iterator[Cluster]:
    """A cluster, still without processes."""
    cluster = Cluster(name, settings)
    try:
        yield cluster
    finally:
        cluster.end()
