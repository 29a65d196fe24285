"""Opens outgoing TCP sockets with the source address of the node's datagrams.

Allowlists and source routing then treat both protocols alike.
"""

import socket
import sys
from contextlib import suppress
from ipaddress import ip_address

from gossipgroups.process.green_threads import native_socket
from gossipgroups.protocol.ids import Address
from gossipgroups.transport.udp.binding import prefer_stable_address
from gossipgroups.transport.udp.interface import family

# From linux/in.h. The socket module lacks it if Python was built with old headers.
_IP_BIND_ADDRESS_NO_PORT = 24
KEEPALIVE_SECONDS, KEEPALIVE_RETRY_SECONDS = 210, 10
"""A firewall that has forgotten an idle connection drops its closure, and Azure's forget after 240 s. This
leaves time for a late timer and a retry. With `wan`, keepalives are much of a large cluster's idle traffic.
"""


def open_client(bound_host: str, target: Address) -> socket.socket:
    """Return a non-blocking socket that is ready to connect to `target`. Raises `OSError`.

    `bound_host` is the host of the UDP socket. If it is a wildcard, the route decides, as for datagrams.
    """
    sock = native_socket(family(target), socket.SOCK_STREAM)
    try:
        sock.setblocking(False)
        prefer_stable_address(sock)
        if not ip_address(bound_host).is_unspecified:
            if sys.platform == "linux":
                # Let `connect` choose the port, which other destinations can then share. Also for IPv6.
                with suppress(OSError):  # a sandbox may forbid it
                    sock.setsockopt(socket.IPPROTO_IP, _IP_BIND_ADDRESS_NO_PORT, 1)
            sock.bind((bound_host, 0))
    except BaseException:
        sock.close()
        raise
    return sock


def keep_alive(sock: socket.socket) -> None:
    """Make the kernel probe an idle connection, so that stateful firewalls remember it."""
    with suppress(OSError):  # a sandbox may forbid it
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        if sys.platform == "darwin":
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPALIVE, KEEPALIVE_SECONDS)
        else:
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, KEEPALIVE_SECONDS)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, KEEPALIVE_RETRY_SECONDS)
