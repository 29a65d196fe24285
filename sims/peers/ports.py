"""Finds ports for systems that cannot report which one the kernel assigned to them."""

import socket
from errno import EADDRINUSE


def free_port() -> int:
    """Return a loopback port that is currently free for both TCP and UDP."""
    while True:
        with socket.socket() as tcp, socket.socket(type=socket.SOCK_DGRAM) as udp:
            tcp.bind(("127.0.0.1", 0))
            port: int = tcp.getsockname()[1]
            try:
                udp.bind(("127.0.0.1", port))
            except OSError as error:
                if error.errno != EADDRINUSE:
                    raise
            else:
                return port
