"""Marks for tests that need a feature of the operating system."""

import socket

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
