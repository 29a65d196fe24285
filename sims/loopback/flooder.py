"""Floods one address with garbage: `python -m sims.loopback.flooder 127.0.0.1:7946 20000 60`.

The arguments are the address, which must be on loopback, datagrams per second, the duration, and the id of
the cluster's key, if it has one. All datagrams are invalid: they are random bytes, sometimes prefixed with
the first bytes of a real datagram.
"""

from __future__ import annotations

import random
import socket
import sys
import time
from ipaddress import ip_address

from gossipgroups.config import DATAGRAM_BYTES
from gossipgroups.discovery.url import parse_endpoint

STEP = 0.002
"""Seconds between bursts."""
DISTINCT_DATAGRAMS = 512
"""Number of distinct datagrams, which are sent repeatedly."""


def garbage(rng: random.Random, key_id: bytes) -> bytes:
    """Return a datagram that no node can open."""
    head = rng.choice((b"", b"\x01", b"\x02", b"\x02" + key_id, b"\x03"))
    sizes = (0, 1, 20, 60, 200, 1200, DATAGRAM_BYTES - len(head), DATAGRAM_BYTES, 9000)
    return head + rng.randbytes(rng.choice(sizes))


def flood(target: tuple[str, int], rate: int, seconds: float, key_id: bytes) -> int:
    """Flood an address and return the number of datagrams sent."""
    if not ip_address(target[0]).is_loopback:
        raise SystemExit(f"cannot flood {target[0]}: only loopback addresses are allowed")
    rng = random.Random(1)
    datagrams = [garbage(rng, key_id) for _ in range(DISTINCT_DATAGRAMS)]
    sent = 0
    started_at = time.monotonic()
    family = socket.AF_INET6 if ":" in target[0] else socket.AF_INET
    with socket.socket(family, socket.SOCK_DGRAM) as sock:
        while (passed := time.monotonic() - started_at) < seconds:
            while sent < rate * passed:
                try:
                    sock.sendto(datagrams[sent % DISTINCT_DATAGRAMS], target)
                except OSError:  # the kernel's buffer is full, or the port was closed
                    time.sleep(STEP)
                sent += 1
            time.sleep(STEP)
    return sent


if __name__ == "__main__":
    endpoint, per_second, duration, *ids = sys.argv[1:]
    print(flood(parse_endpoint(endpoint), int(per_second), float(duration), bytes.fromhex("".join(ids))))
