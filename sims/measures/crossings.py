"""Counts total and cross-region traffic.

Datagrams are counted when sent, including IPv4 and UDP headers, even if they are lost.
"""

from collections.abc import Mapping, Sequence

from gossipgroups.protocol.ids import Address
from gossipgroups.testing.medium import HEADER_BYTES
from sims.engine import Process, Watcher


class Crossings(Watcher):
    """Datagrams and bytes since the start or the last `restart`. `region_of` maps hosts to regions."""

    def __init__(self) -> None:
        self.region_of: Mapping[str, str] = {}
        self.restart()

    def restart(self) -> None:
        """Reset the counts."""
        self.datagrams = self.bytes = 0
        """Total traffic."""
        self.datagrams_across = self.bytes_across = 0
        """Cross-region traffic."""

    def sent(self, process: Process, datagram: bytes, target: Address, arrivals: Sequence[float]) -> None:
        size = len(datagram) + HEADER_BYTES
        self.datagrams += 1
        self.bytes += size
        if self.region_of[process.host] != self.region_of[target.host]:
            self.datagrams_across += 1
            self.bytes_across += size
