"""Reads from Linux's `/proc` which sockets another process holds, because a frozen process cannot say."""

import os
from collections.abc import Collection, Iterator
from contextlib import suppress
from pathlib import Path

from gossipgroups.process.clocks import monotonic
from gossipgroups.runtime.admin.listeners import Listener

SEARCH_SECONDS = 0.5
"""Limit on reading one process's descriptors, each of which takes milliseconds beside a busy thread."""
_TCP_LISTEN = b"0A"


def lacks_listener(pid: int, local_socket: Path, listeners: Collection[Listener]) -> bool:
    """Return whether the process behind a local socket is certain to lack one of the listening sockets."""
    process = Path("/proc", str(pid))
    try:
        held = _read_socket_inodes(process)
        # A process of another PID namespace has named its socket after a PID that means another process here.
        if held.isdisjoint(_find_unix_inodes(process, local_socket.name)):
            return False
        # With `SO_REUSEPORT`, each worker has a socket of its own.
        ports = {port for port, inode in _list_tcp_listeners(process) if inode in held}
    except OSError:
        return False
    return any(listener.inode not in held and listener.address[1] not in ports for listener in listeners)


def _read_socket_inodes(process: Path) -> set[int]:
    inodes, deadline = set(), monotonic() + SEARCH_SECONDS
    with os.scandir(process / "fd") as descriptors:
        for descriptor in descriptors:
            if monotonic() > deadline:
                raise TimeoutError
            with suppress(FileNotFoundError):  # it has just been closed
                target = os.readlink(descriptor.path)
                if target.startswith("socket:["):
                    inodes.add(int(target.removeprefix("socket:[").removesuffix("]")))
    return inodes


def _find_unix_inodes(process: Path, name: str) -> set[int]:
    lines = (process / "net/unix").read_bytes().splitlines()
    return {int(line.split()[6]) for line in lines if line.endswith(os.fsencode(name))}


def _list_tcp_listeners(process: Path) -> Iterator[tuple[int, int]]:
    """Yield the port and the inode of each listening socket in a process's network namespace."""
    for table in ("net/tcp", "net/tcp6"):
        with suppress(FileNotFoundError), (process / table).open("rb") as lines:  # IPv6 may be off
            lines.readline()  # the header
            for line in lines:
                _, address, _, state, _, _, _, _, _, inode, *_ = line.split()
                if state == _TCP_LISTEN:
                    yield int(address.rpartition(b":")[2], 16), int(inode)
