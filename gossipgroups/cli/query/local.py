"""Asks the running nodes of this user on this machine, at their local sockets.

This is what most commands do, so it imports neither trio nor the library that runs a node. That would take
several times as long as the question.
"""

from __future__ import annotations

import json
import socket
import time
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import IO, TYPE_CHECKING, Any

from gossipgroups.errors import GossipError, GroupNotCreated
from gossipgroups.formatting.text import printable
from gossipgroups.runtime.admin_socket import VERSION, list_sockets, short_path

if TYPE_CHECKING:
    from gossipgroups.formatting.rows import Fields

ANSWER_SECONDS = 2.0
"""How long a process may be silent before it counts as one that hangs."""
HANGS = f"has not answered for {ANSWER_SECONDS:g} s: it is stopped, or too busy"


@dataclass(frozen=True, slots=True)
class LocalNode:
    """A running node of this user on this machine."""

    path: Path
    node_id: str
    name: str
    address: str
    cluster: str
    pid: int
    seconds: float
    """How long it has been running."""

    def is_called(self, asked: str | None) -> bool:
        """Return whether this is the node that is asked for by its name, node id or process id, if one is."""
        return asked in (None, self.name, self.node_id, str(self.pid))

    def __str__(self) -> str:
        return printable(f"{self.name} ({self.address}, process {self.pid})")

    def read(self, show: str, group: str | None = None) -> list[Fields]:
        """Ask the node. Raises `GossipError`, also if it does not answer."""
        try:
            with _ask(self.path, {"show": show, "node": self.node_id, "group": group}) as connection:
                return _read(connection, group)
        except TimeoutError:
            raise GossipError(f"{self} {HANGS}") from None
        except OSError as error:
            raise GossipError(f"{self} does not run any more ({error.strerror or error})") from None


def find_nodes() -> tuple[list[LocalNode], list[int]]:
    """Return the running nodes of this user on this machine, and the ids of processes that do not answer."""
    running: list[LocalNode] = []
    silent: list[int] = []
    # All are asked before the first answer is read: many that hang then take no longer than one.
    with ExitStack() as connections:
        asked: list[tuple[Path, int, socket.socket]] = []
        for path, pid in list_sockets().items():
            try:
                asked.append((path, pid, connections.enter_context(_ask(path, {"show": "coordinators"}))))
            except TimeoutError:
                silent.append(pid)
            except OSError:
                pass  # it has ended
        deadline = time.monotonic() + ANSWER_SECONDS
        for path, pid, connection in asked:
            try:
                connection.settimeout(max(0.001, deadline - time.monotonic()))  # 0 would not wait at all
                connection.recv(1, socket.MSG_PEEK)
                connection.settimeout(ANSWER_SECONDS)  # who has begun to answer does not hang
                rows = _read(connection)
            except TimeoutError:
                silent.append(pid)
            except (OSError, GossipError):
                pass  # it has ended, or its release speaks another version
            else:
                keys = ("node_id", "name", "address", "cluster", "pid", "seconds")
                running.extend(LocalNode(path, *(row[key] for key in keys)) for row in rows)
    return running, sorted(silent)


def _ask(path: Path, command: Fields) -> socket.socket:
    """Send a command to a process. Raises `TimeoutError` if it hangs, and `OSError` if it is gone."""
    connection = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        connection.settimeout(ANSWER_SECONDS)
        with short_path(path) as short:
            connection.connect(short)
        connection.sendall(json.dumps(command).encode("ascii") + b"\n")
    except BlockingIOError:  # too many commands wait already
        connection.close()
        raise TimeoutError from None
    except BaseException:
        connection.close()
        raise
    return connection


def _read(connection: socket.socket, group: str | None = None) -> list[Fields]:
    """Return the rows of an answer.

    Raises `TimeoutError` if the process is silent for too long, `OSError` if it ends, and `GossipError` if it
    refuses the command.
    """
    with connection.makefile("rb") as lines:
        head = _next(lines)
        if head.get("version") != VERSION:
            raise GossipError(f"the node answers in version {head.get('version')}: use its release")
        if head.get("error") == GroupNotCreated.__name__:
            raise GroupNotCreated(str(group))
        if "error" in head:
            raise GossipError(head["message"])
        return [_next(lines) for _ in range(head["rows"])]


def _next(lines: IO[bytes]) -> Any:
    line = lines.readline()
    if not line.endswith(b"\n"):
        raise ConnectionResetError("the answer is not complete")
    return json.loads(line)
