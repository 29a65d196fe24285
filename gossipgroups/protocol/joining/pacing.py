"""Spreads pings over time: jitter, and a rate limit on pings to seeds that may not exist.

Linux queues a datagram for an absent host on the local subnet until neighbour resolution (ARP or NDP) fails,
and charges it to the socket's send buffer meanwhile. A few hundred such datagrams fill the buffer, after
which the node cannot ack probes and is declared dead.
"""

from collections import deque

from gossipgroups.protocol.ids import Address, Random

RESOLUTION_TIMEOUT = 3.0
"""Seconds until Linux gives up on a neighbour by default: `mcast_solicit` times `retrans_time` in arp(7)."""
MAX_SEED_PINGS = 256
"""Pings per `RESOLUTION_TIMEOUT`. This covers a /24 subnet in one round, with about half the send buffer."""


def jittered(interval: float, random: Random) -> float:
    """Return between 0.75 and 1.25 times `interval`."""
    return interval * (0.75 + random.random() / 2)


class SeedPacer:
    """Selects seeds round-robin, within a sliding-window limit.

    A token bucket with the same burst and rate would allow twice as many pings in one window.
    """

    def __init__(self) -> None:
        self._sent_at: deque[float] = deque()
        self._queue: list[Address] = []
        """Seeds, least recently pinged first. An index would not do, because DNS reorders its answers."""

    def select(self, seeds: list[Address], now: float) -> list[Address]:
        """Return the seeds to ping now, and count them against the limit."""
        while self._sent_at and self._sent_at[0] + RESOLUTION_TIMEOUT <= now:
            self._sent_at.popleft()
        wanted = set(seeds)
        queue = [seed for seed in dict.fromkeys(self._queue + seeds) if seed in wanted]
        selected = queue[: MAX_SEED_PINGS - len(self._sent_at)]
        self._queue = queue[len(selected) :] + selected
        self._sent_at.extend([now] * len(selected))
        return selected
