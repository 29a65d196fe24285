"""Binds and configures kernel UDP sockets."""

import socket
import sys
from collections.abc import Iterable
from contextlib import suppress
from ipaddress import ip_address

from gossipgroups.process.green_threads import native_socket
from gossipgroups.protocol.ids import Address, pack_address
from gossipgroups.transport.udp.interface import RECEIVE_BUFFER, Datagrams, family
from gossipgroups.transport.udp.kernel import KernelDatagrams

# From linux/in.h and linux/in6.h. The socket module does not have them.
IP_MTU_DISCOVER, IP_PMTUDISC_DONT = 10, 0
_IPV6_ADDR_PREFERENCES, _IPV6_PREFER_SRC_PUBLIC = 72, 2


def open_datagrams(bind: Address, receive_buffer: int = RECEIVE_BUFFER) -> Datagrams:
    """Bind a UDP socket to a numeric address.

    IPv6 sockets are IPv6-only, even on `::`, so that each peer has one address. The kernel may grant fewer
    than `receive_buffer` bytes. Raises `InvalidValue` for a non-numeric address, and `OSError`, with the
    address in its message, if binding fails.
    """
    pack_address(bind)
    try:
        return _bind(bind, receive_buffer)
    except OSError as error:
        raise OSError(error.errno, f"cannot bind UDP {bind}: {error.strerror}") from error


def wildcard_for(bind: Address, seeds: Iterable[Address]) -> Address:
    """Return the address to bind, switching a wildcard to the seeds' address family if necessary."""
    families = {family(seed) for seed in seeds}
    if not ip_address(bind.host).is_unspecified or not families or family(bind) in families:
        return bind
    return Address("0.0.0.0" if family(bind) == socket.AF_INET6 else "::", bind.port)  # noqa: S104


def prefer_stable_address(sock: socket.socket) -> None:
    """Prefer a stable IPv6 source address to a temporary privacy address, which rotates daily."""
    with suppress(OSError):  # if a sandbox forbids this, the system default applies
        if sock.family == socket.AF_INET6 and sys.platform == "linux":
            sock.setsockopt(socket.IPPROTO_IPV6, _IPV6_ADDR_PREFERENCES, _IPV6_PREFER_SRC_PUBLIC)


def _bind(bind: Address, receive_buffer: int) -> Datagrams:
    sock = native_socket(family(bind), socket.SOCK_DGRAM)
    try:
        prefer_stable_address(sock)
        if sock.family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        elif sys.platform == "linux":
            # Allow fragmentation, because path MTU discovery relies on ICMP, which many firewalls drop.
            with suppress(OSError):  # a sandbox may forbid it
                sock.setsockopt(socket.IPPROTO_IP, IP_MTU_DISCOVER, IP_PMTUDISC_DONT)
        sock.bind(bind)
        return KernelDatagrams(sock, receive_buffer)
    except BaseException:
        sock.close()
        raise
