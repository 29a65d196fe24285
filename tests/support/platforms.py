"""Marks and helpers for features that differ between operating systems."""

import os
import socket
import tempfile
from contextlib import contextmanager

import pytest


def _can_bind(host):
    with socket.socket() as sock:
        try:
            sock.bind((host, 0))
        except OSError:
            return False
    return True


needs_loopback_range = pytest.mark.skipif(
    not _can_bind("127.0.0.2"), reason="needs loopback addresses other than 127.0.0.1"
)


@contextmanager
def private_runtime_directory():
    """Point XDG_RUNTIME_DIR at a new directory, and yield its path.

    The path of a socket is limited to 103 bytes on macOS, which `tmp_path` and its default TMPDIR exceed.
    """
    parent = "/tmp" if os.name == "posix" and len(tempfile.gettempdir()) > 32 else None
    with (
        tempfile.TemporaryDirectory(prefix="gg", dir=parent, ignore_cleanup_errors=True) as directory,
        pytest.MonkeyPatch.context() as patch,
    ):
        patch.setenv("XDG_RUNTIME_DIR", directory)
        yield directory


def has_ipv6() -> bool:
    try:
        with socket.socket(socket.AF_INET6, socket.SOCK_DGRAM) as sock:
            sock.bind(("::1", 0))
    except OSError:
        return False
    return True
