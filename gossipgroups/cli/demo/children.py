"""The processes of the demo. Each runs `gossipgroups node --json --stdin`.

The demo writes operations to the standard input of a child, and reads JSON lines from its standard output.
A node ends when its standard input ends, so no child goes on running if the demo is killed.
"""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from collections import deque
from collections.abc import AsyncIterator, Callable
from typing import Any

import trio

ERROR_LINES = 5
"""How many of the last lines of a child's standard error are kept, to say why it ended."""
READ_BYTES = 65_536


class Child:
    """One process with one node.

    `report` is called with the child and each line that it prints, and with the child and `None` when it has
    ended.
    """

    def __init__(self, member_id: str, report: Callable[[Child, dict[str, Any] | None], None]) -> None:
        self.member_id = member_id
        self.state: str = "starting"
        """Shown to the user: starting, running, killed, stopped, or ended (if the demo did not end it)."""
        self.address: str = ""
        self.nodes: dict[str, str] = {}
        """Names of the nodes that are alive in its view, by node id."""
        self.members: set[str] = set()
        """Members of the group, according to its callbacks."""
        self.opened_at: float = 0.0
        """When it began to open its coordinator, on the monotonic clock."""
        self.error_lines: deque[str] = deque(maxlen=ERROR_LINES)
        self.process: trio.Process
        self._report = report

    @property
    def status(self) -> int | None:
        """The exit status, or `None` while the process runs."""
        return self.process.poll()

    async def start(self, arguments: list[str], nursery: trio.Nursery) -> None:
        """Start the process, and tasks in the nursery that read its output until it ends."""
        environment = {key: value for key, value in os.environ.items() if not key.startswith("GOSSIPGROUPS_")}
        self.process = await trio.lowlevel.open_process(
            [sys.executable, "-m", "gossipgroups.cli", "node", "--json", "--stdin", *arguments],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            env=environment,
            start_new_session=True,  # Ctrl-C must reach only the demo, which then stops its children
        )
        nursery.start_soon(self._read_lines)
        nursery.start_soon(self._read_errors)

    def update(self, line: dict[str, Any], group: str) -> None:
        """Update the attributes from a line that the node has printed."""
        match line["event"]:
            case "Started":
                self.state, self.address, self.nodes = "running", line["address"], line["nodes"]
                self.members = set(line["groups"].get(group, ()))
                self.opened_at = line["monotonic"] - line["seconds"]
            case "NodeJoined":
                self.nodes[line["node_id"]] = line["name"]
            case "NodeFailed" | "NodeLeft":
                self.nodes.pop(line["node_id"], None)
            case "MemberJoinedGroup":
                self.members.add(line["member_id"])
            case "MemberLeftGroup":
                self.members.discard(line["member_id"])

    async def send_operation(self, operation: str) -> None:
        """Let the node run an operation. Its result is one of the next lines."""
        assert self.process.stdin is not None  # noqa: S101  (it was opened as a pipe)
        await self.process.stdin.send_all(operation.encode() + b"\n")

    def kill(self) -> None:
        """Kill the process with SIGKILL, as if it had crashed."""
        self.state = "killed"
        self.process.kill()

    def stop(self) -> None:
        """Send SIGTERM: the node leaves its groups, and the process ends."""
        self.state = "stopped"
        self.process.send_signal(signal.SIGTERM)

    async def finish(self, seconds: float) -> None:
        """Stop the process and wait for its end. Kills it if it takes longer than `seconds`."""
        if self.status is None:
            self.stop()
            with trio.move_on_after(seconds):
                await self.process.wait()
        if self.status is None:
            self.process.kill()
        await self.process.wait()

    async def _read_lines(self) -> None:
        async for line in _split_lines(self.process.stdout):
            self._report(self, json.loads(line))
        await self.process.wait()
        self._report(self, None)

    async def _read_errors(self) -> None:
        async for line in _split_lines(self.process.stderr):
            self.error_lines.append(line.decode("utf-8", "replace").strip())


async def _split_lines(stream: trio.abc.ReceiveStream | None) -> AsyncIterator[bytes]:
    """Yield the complete lines of a pipe. An incomplete last line, left by a killed process, is dropped."""
    assert stream is not None  # noqa: S101  (it was opened as a pipe)
    waiting = b""
    while received := await stream.receive_some(READ_BYTES):
        *lines, waiting = (waiting + received).split(b"\n")
        for line in lines:
            yield line
