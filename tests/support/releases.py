"""Mixed-version clusters of real processes.

A failing test shows a timestamped log of every process's commands and output.
"""

import atexit
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from tempfile import mkdtemp
from typing import Any

import pytest

import gossipgroups
from gossipgroups.discovery.default_keys import LocalKey
from gossipgroups.protocol.versions import OLDEST_RELEASE
from sims.scorecard.archive import CommitUnavailable, extract
from tests.compat.stored import RELEASES
from tests.support.process import Output
from tests.support.waiting import LIMIT, wait_until

LAST_RELEASE = "a8ecec8e"
"""The commit of 0.13.0, whose programs must keep working."""
PREVIOUS_RELEASE = RELEASES[OLDEST_RELEASE]
"""The commit of the other release that the checkout forms a cluster with.

From a release until the next change to the library, it is the one before `LAST_RELEASE`.
"""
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
"""Long timeouts, so that a busy machine causes no suspicions. Silence never fails a node, so a killed process
must be detected by its closed port, which takes about one `probe_period`.
"""


def user_key_file() -> str:
    """Return the path of the key that the checkout takes on loopback. Releases must be given it."""
    key = LocalKey(has_seeds=True)
    key.read()
    return key.path


@dataclass(frozen=True)
class Release:
    """The code of one release."""

    name: str
    folder: Path
    """The directory that contains `gossipgroups` and `sims`."""

    @classmethod
    @cache
    def from_git(cls, commit: str) -> Release:
        """Extract the packages of a commit. Tests share them and their bytecode, so do not modify them.

        Skips the test if the commit is unavailable, or fails it with GOSSIPGROUPS_RELEASED=required.
        """
        unavailable = pytest.fail if os.environ.get("GOSSIPGROUPS_RELEASED") == "required" else pytest.skip
        folder = Path(mkdtemp(prefix=f"gossipgroups-{commit}-")).resolve()
        atexit.register(shutil.rmtree, folder, ignore_errors=True)
        try:
            extract(commit, folder, "gossipgroups", "sims")
        except CommitUnavailable as error:
            unavailable(str(error))
        return cls(commit, folder)

    @property
    def environment(self) -> dict[str, str]:
        """Environment variables that select this release over any installed version."""
        # Coverage would import and measure the working tree's package.
        kept = {name: value for name, value in os.environ.items() if not name.startswith("COV")}
        return kept | {"PYTHONPATH": str(self.folder)}

    def run(self, *arguments: str | Path) -> str:
        """Run Python with this release and return its output."""
        command = [sys.executable, "-P", *map(str, arguments)]
        done = subprocess.run(
            command, env=self.environment, capture_output=True, text=True, timeout=LIMIT, check=False
        )
        assert done.returncode == 0, f"{self.name} code, {arguments}: {done.stderr}"
        return done.stdout

    def run_cli(self, *arguments: str | Path) -> str:
        """Run this release's CLI and return its output."""
        return self.run("-m", "gossipgroups.cli", *arguments)


PRESENT = Release("present", Path(gossipgroups.__file__).parents[1])


class Launcher:
    """Starts processes of one release through a fork server, to avoid repeating the slow import."""

    def __init__(self, release: Release) -> None:
        self._release = release
        self._socket, requests = socket.socketpair()
        self._socket.settimeout(LIMIT)
        with requests:
            self._process = subprocess.Popen(
                [sys.executable, "-P", str(PROGRAM)], env=release.environment, stdin=requests.fileno()
            )

    def start(self) -> tuple[int, socket.socket]:
        """Start a process, and return its pid and a socket connected to its standard streams."""
        ours, theirs = socket.socketpair()
        try:
            with theirs:
                socket.send_fds(self._socket, [b"+"], [theirs.fileno()])
            return int(self._socket.recv(20)), ours
        except OSError, ValueError:
            ours.close()
            raise AssertionError(
                f"release {self._release.name} failed to start; see standard error"
            ) from None

    def stop(self) -> None:
        """Stop the fork server, leaving its children running."""
        self._socket.close()
        self._process.wait(LIMIT)


class Member(Output):
    """A coordinator that runs a given release. It is a child of the fork server, so it has no `Popen`."""

    def __init__(
        self, member_id: str, release: Release, launcher: Launcher, log: Callable[[str], None]
    ) -> None:
        self.member_id = member_id
        self.release = release
        self.expected: list[tuple[str, str]] = []
        """Expected callbacks, as pairs of a member id and either "joined" or the leave reason."""
        self._log = log
        self._command_count = 0
        self._pid, self._socket = launcher.start()
        super().__init__(self._socket.makefile(encoding="utf-8", errors="replace"))

    def __str__(self) -> str:
        return f"{self.member_id} ({self.release.name})"

    def _add(self, line: str) -> None:
        self._log(f"{self}: {line}")
        if line.startswith("{"):  # standard error shares the socket
            super()._add(line)

    def _write(self, line: object) -> None:
        text = json.dumps(line)
        self._log(f"{self} input: {text}")
        self._socket.sendall(text.encode() + b"\n")

    def select(self, *keys: str) -> list[dict[str, Any]]:
        """Return the output records that contain any of `keys`."""
        return [record for record in self.records() if any(key in record for key in keys)]

    def _wait_for_line(self, count: int, *keys: str) -> dict[str, Any]:
        """Wait for the `count`-th record that contains any of `keys`, and return it."""
        return self._wait_for(lambda: self.select(*keys)[count - 1 :], " or ".join(keys))

    def open(self, settings: dict[str, Any]) -> None:
        """Open the coordinator and verify that it runs the intended release."""
        self._write({"member_id": self.member_id, "config": CONFIG, "join_timeout": LIMIT} | settings)
        code = self._wait_for_line(1, "ready")["code"]
        assert code == str(self.release.folder), f"{self} runs the code in {code}"

    @property
    def address(self) -> str:
        address: str = self._wait_for_line(1, "ready")["ready"]
        return address

    @property
    def node_id(self) -> str:
        node_id: str = self._wait_for_line(1, "ready")["node_id"]
        return node_id

    def do(self, *command: object) -> Any:
        """Run a command and return its result."""
        self._write(command)
        self._command_count += 1
        reply = self._wait_for_line(self._command_count, "result", "error")
        assert "error" not in reply, f"{self}, {command}: {reply['error']}"
        return reply["result"]

    def wait_for(self, getter: str, expected: object) -> Any:
        """Wait until a getter returns `expected` or the timeout expires, and return its last value."""
        return self.do("wait", getter, expected, LIMIT / 2)

    def stop(self) -> None:
        """Stop the coordinator gracefully."""
        self._socket.shutdown(socket.SHUT_WR)
        self._wait_for_line(1, "stopped")
        self.kill()

    def kill(self) -> None:
        """Send SIGKILL if the process is still running, and drain its output."""
        if self._reader.is_alive():
            with suppress(ProcessLookupError):
                os.kill(self._pid, signal.SIGKILL)
        self._reader.join(LIMIT)
        self._socket.close()


class Cluster:
    """Processes in one group, with a model of their expected state and callbacks."""

    def __init__(self, name: str, settings: dict[str, Any]) -> None:
        self.running: dict[str, Member] = {}
        self._processes: list[Member] = []
        """All processes, including those that have exited."""
        self.groups: dict[str, dict[str, Any]] = {}
        """The expected members and capabilities of each group."""
        self.log: list[str] = []
        self._settings = {"cluster": name, "keys": user_key_file()} | settings
        self._launchers: dict[str, Launcher] = {}
        self._killed: set[str] = set()
        """Ids of killed nodes. No other node may be suspected or declared dead."""
        self._replaced: set[str] = set()
        """Members that were killed and restarted immediately. Depending on which nodes noticed the kill, the
        leave may be unconverged, and the new process may report that its predecessor joined and failed.
        """
        self._started_at = time.monotonic()

    def write_log(self, line: str) -> None:
        """Append a timestamped line to the log."""
        self.log.append(f"{time.monotonic() - self._started_at:7.3f}  {line}")

    def start(self, member_id: str, release: Release, **settings: Any) -> None:
        """Start a process that watches the group and joins it. The first one creates it."""
        if release.name not in self._launchers:
            self._launchers[release.name] = Launcher(release)
        process = Member(member_id, release, self._launchers[release.name], self.write_log)
        self._processes.append(process)
        self.running[member_id] = process
        process.open(self._settings | settings)
        if self.groups:
            self._check_groups(process)  # so that callbacks report only later changes
        else:
            self.create(member_id, GROUP)
        process.do("watch", GROUP)
        self.join(member_id)

    def stop(self, member_id: str) -> str:
        """Stop a process gracefully and return the address that it released."""
        process = self.running.pop(member_id)
        address = process.address
        process.stop()
        del self.groups[GROUP][member_id]
        self._expect(member_id, "left")
        return address

    def restart(self, member_id: str, release: Release) -> None:
        """Stop a process gracefully and restart it at the same address with another release."""
        self.write_log(f"--- {member_id} switches to release {release.name}")
        address = self.stop(member_id)
        self.check()
        self.start(member_id, release, bind=address)
        self.check()

    def kill(self, member_id: str) -> None:
        """Kill a process with SIGKILL."""
        self._kill(member_id)
        self._expect(member_id, "failed")

    def kill_and_start(self, member_id: str, release: Release) -> None:
        """Kill a process and start its replacement before the other nodes notice."""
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
        """Create a group from member `by`."""
        self.groups[group] = {}
        self._change(by, "create", group)

    def delete(self, by: str, group: str) -> None:
        """Delete a group from member `by`."""
        del self.groups[group]
        self._change(by, "delete", group)

    def join(self, member_id: str) -> None:
        """Add a member to the group."""
        self.groups[GROUP][member_id] = capabilities = {"release": self.running[member_id].release.name}
        self._expect(member_id, "joined")
        self._change(member_id, "join", GROUP, capabilities)

    def host(self, by: str, member_id: str) -> None:
        """Make member `by` host another member of the group."""
        self.groups[GROUP][member_id] = None
        self._expect(member_id, "joined")
        self._change(by, "host", GROUP, member_id)

    def update(self, member_id: str, capabilities: object) -> None:
        """Update a member's capabilities."""
        self.groups[GROUP][member_id] = capabilities
        self._change(member_id, "update", GROUP, capabilities)

    def remove(self, by: str, member_id: str) -> None:
        """Make member `by` remove another member from the group."""
        del self.groups[GROUP][member_id]
        self._expect(member_id, "left")
        self._change(by, "leave", GROUP, member_id)

    def _expect(self, member_id: str, change: str) -> None:
        for process in self.running.values():
            process.expected.append((member_id, change))

    def _change(self, by: str, *command: object) -> None:
        """Run a command and assert that it converges."""
        process = self.running[by]
        assert process.do(*command) is True, f"{process}, {command}: did not converge"
        for peer in self.running.values():
            self._check_groups(peer)

    def _check_groups(self, process: Member) -> None:
        # A node acknowledges a view just before its getters expose it, so poll.
        actual = process.wait_for("groups", self.groups)
        assert actual == self.groups, f"{process} has groups {actual}, expected {self.groups}"

    def check_keys(self, key_ids: list[str]) -> None:
        """Wait until every node sees these keys on all nodes, with the first as the primary key."""
        expected = [key_ids] * len(self.running)
        for process in self.running.values():
            actual = process.wait_for("keys", expected)
            assert actual == expected, f"{process} sees keys {actual}, expected {expected}"

    def check(self) -> None:
        """Wait for exactly the expected callbacks, and assert that only killed nodes were suspected."""
        for process in self.running.values():
            wait_until(
                lambda: len(self._reported(process)) >= len(process.expected),  # noqa: B023
                lambda: f"{process}: expected {process.expected}, got {self._reported(process)}",  # noqa: B023
            )
            reported = self._reported(process)
            assert reported == process.expected, f"{process} reports {reported}, not {process.expected}"
            for event in process.select("event"):
                assert event.get("converged", True), f"{process} emitted an unconverged event: {event}"
                if event["event"] in ("NodeSuspected", "NodeFailed"):
                    assert event["node_id"] in self._killed, f"{process} suspected a running node: {event}"

    def _reported(self, process: Member) -> list[tuple[str, str]]:
        """Return a process's callbacks in the format of `Member.expected`."""
        changes = []
        for event in process.select("callback"):
            change = event.get("reason", "joined")
            if event["member_id"] in self._replaced and (change == "failed" or not event["converged"]):
                continue
            assert event["converged"], f"{process} emitted an unconverged event: {event}"
            changes.append((event["member_id"], change))
        return changes

    def end(self) -> None:
        """Kill all processes and print the log."""
        for process in self._processes:
            process.kill()
        for launcher in self._launchers.values():
            launcher.stop()
        print("\n".join(self.log))


@contextmanager
def cluster(name: str, **settings: Any) -> Iterator[Cluster]:
    """Yield an empty cluster, and kill its processes on exit."""
    cluster = Cluster(name, settings)
    try:
        yield cluster
    finally:
        cluster.end()
