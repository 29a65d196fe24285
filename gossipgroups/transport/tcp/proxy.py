"""Detects that a proxy, such as a service-mesh sidecar, accepted a connection instead of the peer's listener.

A listener *marks* its handshakes by announcing a small maximum segment size (MSS), which costs nothing
because the connections carry no data. Its kernel does so even while the process is busy. NAT preserves the
mark, and MSS clamping only lowers it, whereas a proxy anywhere on the path announces its own, larger size.

Only Linux is known to mark. For other listeners, only a proxy in this network namespace is detected: Linux
then counts an accepted connection here while `connect` runs. A quick handshake alone proves nothing, because
a container on the same machine replies as quickly. A dead process behind an undetected proxy counts as busy,
unless it has `busy_timeout=0`.
"""

import socket
import sys
from functools import cache
from ipaddress import ip_address

from gossipgroups.process.green_threads import native_socket
from gossipgroups.protocol.ids import Address
from gossipgroups.protocol.swim.connections import Attempt
from gossipgroups.transport.tcp.binding import open_client
from gossipgroups.transport.udp.interface import numeric

MARK = 640
"""The MSS that a listener announces. It is part of the protocol. Ordinary paths allow 1,200 bytes or more,
and some firewalls drop handshakes that announce less than 536."""
UNUSED_PORT = 64_999
"""A TCP port that is practically always closed: it is above Linux's default ephemeral range. Port-scan
detectors watch low ports, and may block a host that connects to one."""
_DEFAULT_MSS = 536
"""What a kernel reports if it does not know a connection's MSS."""
_LOOPBACK_TIMEOUT = 0.05
"""Seconds. The handshake completes within `connect` unless a firewall drops it."""


def mark(listener: socket.socket) -> bool:
    """Mark a listener's handshakes, and return whether that succeeded."""
    if sys.platform != "linux":
        return False
    try:
        listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, MARK)
        return _announces_mark()
    except OSError:  # a sandbox may forbid it, or loopback may be down
        return False


@cache
def _announces_mark() -> bool:
    """Return whether a handshake over loopback carries the mark. Raises `OSError`.

    Reading the option back proves nothing: a sandbox may store and ignore it, and Linux before 6.4 may
    report the default although it announces the mark.
    """
    kind = socket.AF_INET, socket.SOCK_STREAM
    with native_socket(*kind) as server, native_socket(*kind) as client:
        server.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, MARK)
        server.bind(("127.0.0.1", 0))
        server.listen()
        client.settimeout(_LOOPBACK_TIMEOUT)
        client.connect(server.getsockname())
        return _DEFAULT_MSS < client.getsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG) <= MARK


def lacks_mark(connection: socket.socket) -> bool:
    """Return whether an open connection's handshake is known to have had no mark."""
    try:
        return connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG) > MARK
    except AttributeError, OSError:  # this platform does not report the size
        return False


def connect(sock: socket.socket, bound_host: str, attempt: Attempt) -> tuple[int, bool]:
    """Start connecting a non-blocking socket. Return the error number, and whether a local proxy accepted.

    The latter is false for a marked listener, which needs `lacks_mark` instead.
    """
    listener = attempt.listener
    if attempt.is_marked or ip_address(listener.host).is_loopback:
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
    except OSError, ValueError:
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
