"""Closes this library's sockets in forked children.

Inherited sockets would hide the parent's death from its peers and keep its ports in use.
"""

from __future__ import annotations

import os
import socket
from weakref import WeakSet

_kernel_sockets: WeakSet[socket.socket] = WeakSet()


def close_in_child(sock: socket.socket) -> None:
    """Register a socket to be closed in forked children."""
    _kernel_sockets.add(sock)


def _close_all() -> None:
    for sock in list(_kernel_sockets):
        sock.close()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_close_all)
