"""Runs a Serf agent as a child process, and controls it over its MessagePack RPC interface.

Changes are read from the agent's log, which shows them immediately. Event handlers and RPC streams receive
them a second later, because the agent coalesces events. User events are sent with coalescing disabled.
"""

import json
import os
import re
import socket
import subprocess
import tempfile
import threading
import time
from collections.abc import Iterable
from itertools import count
from secrets import token_hex
from typing import Any

import msgpack

from sims.peers.adapters import DELIVERED, JOINED, KEY_VARIABLE, LEFT, Report
from sims.peers.ports import free_port

CHANGE = re.compile(r"serf: EventMember(?P<kind>Join|Leave|Failed): (?P<name>\S+)")
USER_EVENT = re.compile(r"agent: Received event: user-event: (?P<name>\S+)")
READY = "Serf agent running!"


class Node:
    """An agent that is already running alone when `join` is called."""

    def __init__(self, name: str, address: str, report: Report) -> None:
        self._report = report
        self._sequence = count()
        port, secret = free_port(), token_hex(16)
        settings = {
            "node_name": name,
            "bind": address,
            "encrypt_key": os.environ[KEY_VARIABLE],
            "rpc_addr": f"127.0.0.1:{port}",
            "rpc_auth": secret,
        }
        with tempfile.NamedTemporaryFile("w", suffix=".json") as file:
            json.dump(settings, file)
            file.flush()
            self._agent = subprocess.Popen(
                ["serf", "agent", f"-config-file={file.name}"],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                text=True,
            )
            assert self._agent.stdout is not None
            _await_start(self._agent.stdout)
        self.pid = self._agent.pid
        threading.Thread(target=self._follow, args=(self._agent.stdout,), daemon=True).start()
        self._rpc = socket.create_connection(("127.0.0.1", port))
        self._replies = msgpack.Unpacker(self._rpc.makefile("rb", buffering=0), raw=True)
        self._call("handshake", {"Version": 1})
        self._call("auth", {"AuthKey": secret})

    def join(self, seeds: list[str]) -> None:
        if seeds:
            self._call("join", {"Existing": seeds, "Replay": False})
            self._replies.unpack()

    def leave(self) -> None:
        self._call("leave")

    def members(self) -> list[str]:
        self._call("members")
        members = self._replies.unpack()[b"Members"]
        return [member[b"Name"].decode() for member in members if member[b"Status"] == b"alive"]

    def broadcast(self, text: str) -> None:
        self._call("event", {"Name": text, "Coalesce": False})

    def query(self, running: list[str], killed: str) -> float | None:
        # Acks stand for replies, so that no handler process has to start. The timeout is Serf's default.
        self._call("query", {"Name": "echo", "RequestAck": True})
        acknowledged: set[str] = set()
        while True:
            self._replies.unpack()  # each record has its own header
            record = self._replies.unpack()
            if record[b"Type"] == b"done":
                # Gossip sometimes misses a running member. That is not counted against Serf.
                return time.monotonic() if acknowledged & set(running) else None
            acknowledged.add(record[b"From"].decode())

    def _call(self, command: str, *body: dict[str, Any]) -> None:
        """Send a command and read the header of its reply. The caller reads the body, if there is one."""
        header = {"Command": command, "Seq": next(self._sequence)}
        self._rpc.sendall(b"".join(map(msgpack.packb, (header, *body))))
        if error := self._replies.unpack()[b"Error"]:
            raise RuntimeError(f"Serf refused the command {command!r}: {error.decode()}")

    def _follow(self, log: Iterable[str]) -> None:
        for line in log:
            if change := CHANGE.search(line):
                self._report(JOINED if change["kind"] == "Join" else LEFT, change["name"])
            elif event := USER_EVENT.search(line):
                self._report(DELIVERED, event["name"])


def _await_start(log: Iterable[str]) -> None:
    lines = []
    for line in log:
        if READY in line:
            return
        lines.append(line)
    raise RuntimeError(f"the Serf agent exited during startup: {''.join(lines)}")
