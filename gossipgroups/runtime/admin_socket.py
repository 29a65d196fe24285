"""Unix sockets in the per-user directory, at which running coordinators answer commands of their user.

A process has one socket, `<process id>-<random>.sock`. Other users cannot open it: its mode is 0600 from
before it listens, and the directory is one that only this user can write to.

All functions here but `connect` touch the disk, so they belong in worker threads.
"""

from __future__ import annotations

import contextlib
import os
import re
import secrets
import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from errno import ENOTSUP
from itertools import islice
from pathlib import Path

from gossipgroups.discovery.per_user import (
    MAX_LISTED,
    UNFINISHED,
    is_gone,
    make_directory,
    trusted_directory,
)
from gossipgroups.transport.forks import close_in_child

VERSION = 1
"""The version of the answers. See `gossipgroups.runtime.admin_server`."""
LONGEST_PATH = 100
"""Bytes of a path that every system accepts for a socket. Linux has room for 107, others for 103."""
BACKLOG = 16
"""Commands that may wait at once."""
_NAME = re.compile(r"([0-9]{1,10})-[0-9a-f]{8}\.sock")


class LocalSocket:
    """The listening socket of this process. Any thread may open and close it, once."""

    def __init__(self) -> None:
        self.listener: socket.socket | None = None
        """Set while the socket is open."""
        self._path: Path | None = None
        self._is_closed = False
        # A thread goes on when its call is cancelled. With the lock, a late `open` cannot undo `close`.
        self._lock = threading.Lock()

    def open(self) -> None:
        """Begin to listen, and remove the sockets of crashed processes. Raises `OSError` if it cannot."""
        if not hasattr(socket, "AF_UNIX"):
            raise OSError(ENOTSUP, "this system has no Unix sockets")
        with self._lock:
            # Another coordinator may have begun this, and have ended before it was done.
            if self._is_closed or self.listener is not None:
                return
            directory = make_directory()
            _clean(directory)
            name = f"{os.getpid()}-{secrets.token_hex(4)}.sock"
            self._path = directory / f"{UNFINISHED}{name}"
            listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
            close_in_child(listener)
            try:
                listener.setblocking(False)
                with short_path(self._path) as short:
                    listener.bind(short)
                os.chmod(self._path, 0o600)
                listener.listen(BACKLOG)
                self._path = self._path.rename(directory / name)  # whoever finds it can connect
            except BaseException:
                listener.close()
                self._remove()
                raise
            self.listener = listener

    def close(self) -> None:
        """Close the socket and remove its file."""
        with self._lock:
            self._is_closed = True
            if self.listener is not None:
                self.listener.close()
            self._remove()

    def _remove(self) -> None:
        if self._path is not None:
            with contextlib.suppress(OSError):
                self._path.unlink()


def list_sockets() -> dict[Path, int]:
    """Returns the sockets of this user's processes with the process ids. Some may be gone."""
    found = {}
    if hasattr(socket, "AF_UNIX"):
        # Our own nodes never listen in a directory that is missing or unsafe.
        with contextlib.suppress(OSError), os.scandir(trusted_directory()) as files:
            for file in islice(files, MAX_LISTED):
                if (name := _NAME.fullmatch(file.name)) is not None:
                    found[Path(file.path)] = int(name[1])
    return found


@contextmanager
def short_path(path: Path) -> Iterator[str]:
    """A name for a socket's path that a system call accepts, however long the path is. Raises `OSError`."""
    if len(os.fsencode(path)) <= LONGEST_PATH:
        yield str(path)
        return
    directory = os.open(path.parent, os.O_RDONLY)
    try:
        yield f"/proc/self/fd/{directory}/{path.name}"  # elsewhere than on Linux, this is not found
    finally:
        os.close(directory)


def _clean(directory: Path) -> None:
    """Remove the sockets of processes that have ended without closing them."""
    for path, pid in list_sockets().items():
        # A process in another PID namespace only looks gone, but its socket accepts.
        if path.parent == directory and is_gone(pid) and _refuses(path):
            with contextlib.suppress(OSError):
                path.unlink()


def _refuses(path: Path) -> bool:
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe, contextlib.suppress(OSError):
        probe.setblocking(False)
        try:
            with short_path(path) as short:
                probe.connect(short)
        except ConnectionRefusedError:
            return True
    return False
