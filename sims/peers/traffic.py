"""Programs that run on the hosts beside the nodes: an upload that fills a link, and a measure of round trips.

python -m sims.peers.traffic serve|upload|ping IP
"""

import socket
import sys
import threading
import time
from contextlib import suppress
from statistics import median

PORT = 7000
PINGS = 15


def serve(ip: str) -> None:
    """Echo datagrams, and discard one upload."""

    def discard() -> None:
        with listener.accept()[0] as connection, suppress(OSError):
            while connection.recv(65_536):
                pass

    with socket.create_server((ip, PORT)) as listener, socket.socket(type=socket.SOCK_DGRAM) as echo:
        echo.bind((ip, PORT))
        threading.Thread(target=discard, daemon=True).start()
        print(flush=True)
        while True:
            echo.sendto(*echo.recvfrom(100))


def upload(ip: str) -> None:
    """Send for ever. CUBIC, the usual default, keeps a queue full, whereas this machine may use BBR."""
    with socket.socket() as connection:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, b"cubic")
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, bytes([1, 0, 0, 0, 0, 0, 0, 0]))
        connection.connect((ip, PORT))
        while True:
            connection.sendall(bytes(65_536))


def ping(ip: str) -> None:
    """Print the median round trip in seconds. A lost ping counts as the timeout."""
    seconds = []
    for _ in range(PINGS):
        with socket.socket(type=socket.SOCK_DGRAM) as sock, suppress(TimeoutError):
            sock.settimeout(3)
            began = time.monotonic()
            sock.sendto(b"ping", (ip, PORT))
            sock.recv(100)
        seconds.append(time.monotonic() - began)
    print(median(seconds))


if __name__ == "__main__":
    {"serve": serve, "upload": upload, "ping": ping}[sys.argv[1]](sys.argv[2])
