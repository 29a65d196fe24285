"""Detects a transparent proxy, such as a service-mesh sidecar, that accepts outgoing connections.

Such a proxy listens in this network namespace, so Linux counts an accepted connection here while `connect`
runs. A quick handshake alone proves nothing, because a container on the same machine replies as quickly.
"""

from __future__ import annotations

import socket
from ipaddress import ip_address

from gossipgroups.protocol.ids import Address
from gossipgroups.transport.tcp.binding import open_client
from gossipgroups.transport.udp.interface import numeric

UNUSED_PORT = 64_999
"""A TCP port that is practically always closed: it is above Linux's default ephemeral range. Port-scan
detectors watch low ports, and may block a host that connects to one."""


def connect(sock: socket.socket, bound_host: str, listener: Address) -> tuple[int, bool]:
    """Start connecting a non-blocking socket. Return the error number, and whether a proxy accepted."""
    if ip_address(listener.host).is_loopback:
        return sock.connect_ex(listener), False
    accepted = _passive_opens()
    error = sock.connect_ex(listener)
    is_proxied = (
        _is_connected(sock)
        and numeric(sock.getsockname()).host != listener.host
        and _passive_opens() != accepted
        and _accepts_unused_port(bound_host, listener)  # an unrelated connection may have been counted
    )
    return error, is_proxied


def _passive_opens() -> bytes | None:
    """Return the number of TCP connections that this network namespace has accepted, if it is available."""
    try:
        with open("/proc/net/snmp", "rb") as counters:
            names, values = (line.split() for line in counters if line.startswith(b"Tcp:"))
        return values[names.index(b"PassiveOpens")]
    except (OSError, ValueError):
        return None


def _is_connected(sock: socket.socket) -> bool:
    try:
        sock.getpeername()
    except OSError:
        return False
    return True


def _accepts_unused_port(bound_host: str, listener: Address) -> bool:
    """Return whether a connection to a closed port on the listener's host succeeds immediately."""
    try:
        with open_client(bound_host, listener) as control:
            control.connect_ex((listener.host, UNUSED_PORT))
            return _is_connected(control)
    except OSError:  # out of file descriptors
        return False
