"""Closes this library's sockets where their node no longer runs: in a forked child, or after a crash.

They would otherwise hide the node's death from its peers, and keep its ports in use.
"""

import os
import socket
from contextvars import ContextVar
from weakref import WeakKeyDictionary

socket_owner: ContextVar[object] = ContextVar("gossipgroups.socket_owner", default=None)
"""Identifies the gossip thread on whose behalf this context opens sockets."""

_owners: WeakKeyDictionary[socket.socket, object] = WeakKeyDictionary()


def close_in_child(sock: socket.socket) -> None:
    """Register a socket to be closed in forked children, and by `close_owned`."""
    _owners[sock] = socket_owner.get()


def close_owned() -> None:
    """Close the sockets of this context's owner."""
    for reference in _owners.keyrefs():
        if (sock := reference()) is not None and _owners.get(sock) is socket_owner.get():
            sock.close()


def list_own_descriptors() -> set[int]:
    """Return the descriptors of this library's sockets. Any thread may call this."""
    return {sock.fileno() for reference in _owners.keyrefs() if (sock := reference()) is not None}


def _close_all() -> None:
    for sock in list(_owners):
        sock.close()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_close_all)
