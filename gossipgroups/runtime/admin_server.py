"""Answers commands of the same user, such as `gossipgroups nodes`, about the coordinators of this process.

    command   {"show": "nodes", "node": "d63ebc4c9e3e2a87"}
    answer    {"version": 1, "rows": 2}
              {"node_id": "d63ebc4c9e3e2a87", "name": "host-1", …}
              {"node_id": "07d2ab46f09be1c5", "name": "host-2", …}

A connection has one command and its answer, each line a JSON object. `VERSION` is raised only when a field
changes its meaning. New fields and new things to show are no new version.

All coordinators of a trio run share one socket. One of them serves, the others wait for its place. What takes
time is done in worker threads, row by row: the gossip loop only copies what changes there.
"""

from __future__ import annotations

import json
import os
import socket
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from itertools import chain

import trio

from gossipgroups.discovery.key_source import KeyFile
from gossipgroups.error_boundary import ErrorBoundary
from gossipgroups.errors import GossipError, InvalidValue
from gossipgroups.formatting.rows import Fields, group_rows, member_rows, node_rows
from gossipgroups.logs import logger
from gossipgroups.protocol.ids import NodeId
from gossipgroups.runtime.admin_socket import VERSION, LocalSocket
from gossipgroups.runtime.calls import Look
from gossipgroups.runtime.drop_log import SAID
from gossipgroups.runtime.handle import NodeHandle

MAX_COMMAND_BYTES = 4096
PATIENCE = 5.0
"""Seconds that a command may take to send or to read the next part."""
MOST_AT_ONCE = 4
"""Commands that are answered at the same time. Others wait."""
RETRY_SECONDS = 10.0
"""Time between two attempts to open the socket, as when there are too many open files."""
WITHDRAW_SECONDS = 1.0
"""How long a coordinator that stops waits for the disk."""


def local_socket_boundary() -> ErrorBoundary:
    """Return an error boundary for code that serves the local socket."""
    return ErrorBoundary("the local socket", "commands on this machine may be unable to query this process")


class LocalServer:
    """What the coordinators of one trio run share."""

    def __init__(self) -> None:
        self.coordinators: dict[NodeHandle, float] = {}
        """The coordinators, and when each has started on trio's clock."""
        self.place: trio.Lock = trio.Lock()
        """Held by the coordinator that serves."""
        self._socket = LocalSocket()
        self._errors = local_socket_boundary()
        self._limiter = trio.CapacityLimiter(MOST_AT_ONCE)

    async def serve(self) -> None:
        """Answer commands until cancelled. Retries if the system cannot provide the socket."""
        said = ""
        async with trio.open_nursery() as nursery:
            while True:
                try:
                    if self._socket.listener is None:
                        await trio.to_thread.run_sync(self._socket.open, abandon_on_cancel=True)
                    if self._socket.listener is not None:
                        await self._accept(self._socket.listener, nursery)
                except (OSError, RuntimeError) as error:  # out of file descriptors or threads, for example
                    if str(error) != said:
                        said = str(error)
                        logger.info(
                            "commands on this machine cannot ask this process for now: %(error)s", error=said
                        )
                await trio.sleep(RETRY_SECONDS)

    async def close(self) -> None:
        """Close the socket. Runs also when cancelled, for at most `WITHDRAW_SECONDS`."""
        with trio.move_on_after(WITHDRAW_SECONDS, shield=True), suppress(RuntimeError):
            await trio.to_thread.run_sync(self._socket.close, abandon_on_cancel=True)

    async def _accept(self, listener: socket.socket, nursery: trio.Nursery) -> None:
        while True:
            await trio.lowlevel.wait_readable(listener)
            with suppress(BlockingIOError, ConnectionError):  # the command has ended already
                nursery.start_soon(self._answer, listener.accept()[0])

    async def _answer(self, connection: socket.socket) -> None:
        now = trio.current_time()
        running = {handle: now - began for handle, began in self.coordinators.items()}
        with connection:
            try:
                await trio.to_thread.run_sync(
                    _answer, connection, running, abandon_on_cancel=True, limiter=self._limiter
                )
            except OSError:
                pass  # the command has ended, or does not read
            except Exception as error:
                self._errors.report(error)


_server: trio.lowlevel.RunVar[LocalServer | None] = trio.lowlevel.RunVar(
    "gossipgroups.local_server", default=None
)


async def answer_commands(handle: NodeHandle) -> None:
    """Let commands on this machine ask a coordinator, until cancelled."""
    if not hasattr(socket, "AF_UNIX"):
        return
    server = _server.get()
    if server is None:
        server = LocalServer()
        _server.set(server)
    server.coordinators[handle] = trio.current_time()
    try:
        async with server.place:
            await server.serve()
    finally:
        del server.coordinators[handle]
        if not server.coordinators:
            _server.set(None)
            await server.close()


def _answer(connection: socket.socket, running: Mapping[NodeHandle, float]) -> None:
    """Read a command and answer it. Raises `OSError` if the other end is gone or takes too long."""
    connection.settimeout(PATIENCE)
    with connection.makefile("rwb") as stream:
        command_untrusted = stream.readline(MAX_COMMAND_BYTES)
        try:
            count, rows = _look(command_untrusted, running)
        except GossipError as error:
            stream.write(_line({"version": VERSION, "error": type(error).__name__, "message": str(error)}))
            return
        for row in chain([{"version": VERSION, "rows": count}], rows):
            stream.write(_line(row))


def _line(row: Fields) -> bytes:
    return json.dumps(row).encode("ascii") + b"\n"


def _look(command_untrusted: bytes, running: Mapping[NodeHandle, float]) -> tuple[int, Iterable[Fields]]:
    """Returns how many rows answer a command, and the rows. Raises `GossipError`."""
    try:
        command = json.loads(command_untrusted)
        show, node, group = (command.get(key) for key in ("show", "node", "group"))
    except (ValueError, AttributeError, RecursionError):
        raise InvalidValue("the command is not a JSON object in one line") from None
    if show == "coordinators":
        coordinators = list(_coordinator_rows(running))
        return len(coordinators), coordinators
    handle = next((each for each in running if each.node_id is not None and each.node_id.hex() == node), None)
    if handle is None:
        raise InvalidValue(f"node {node!r} does not run in this process any more")
    snapshot = handle.snapshot
    if show == "nodes":
        sightings = handle.send(Look()).result.result(PATIENCE)
        return len(snapshot.registers), node_rows(snapshot, sightings)
    if show == "check":
        return 1, [_check_row(handle)]
    if show == "groups":
        return len(snapshot.views), group_rows(snapshot)
    if show == "members" and isinstance(group, str):
        return len(snapshot.view(group)), member_rows(snapshot, group)
    raise InvalidValue(f"this release cannot show {show!r}: use the command line of the same release")


def _coordinator_rows(running: Mapping[NodeHandle, float]) -> Iterator[Fields]:
    for handle, seconds in running.items():
        own = handle.snapshot.registers.get(handle.node_id or NodeId(b""))
        if own is not None:
            yield {
                "node_id": own.node_id.hex(),
                "name": own.name,
                "address": str(own.address),
                "cluster": handle.settings.cluster,
                "pid": os.getpid(),
                "seconds": round(seconds, 3),
            }


def network_id(process: int | str = "self") -> int | None:
    """Return which network a process has, if Linux tells.

    Containers may share a per-user directory, but no network.
    """
    with suppress(OSError):
        return os.stat(f"/proc/{process}/ns/net").st_ino
    return None


def _check_row(handle: NodeHandle) -> Fields:
    """Return what tells `gossipgroups check` whether a node is well, and how it was started."""
    now = handle.send(Look()).result.result(PATIENCE).now
    settings, stats = handle.settings, handle.stats
    last = dict(stats.refused_last)
    return {
        "phase": handle.phase,
        "network": network_id(),
        "bind": settings.bind,
        "seeds": list(settings.seeds) if isinstance(settings.seeds, tuple) else None,
        "keys": str(settings.keys.path) if isinstance(settings.keys, KeyFile) else None,
        "reachable": stats.is_reachable,
        "stalls": stats.stalls,
        "unsent": stats.unsent,
        "late": stats.convergence.late,
        "over_limit": dict(stats.over_limit),
        "dropped": [
            {
                "reason": reason,
                "count": stats.refused[reason],
                "source": str(source),
                "seconds": round(now - at, 3),
                "meaning": SAID.get(reason),
            }
            for reason, (source, at) in last.items()
        ],
    }
