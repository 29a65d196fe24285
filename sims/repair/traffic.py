"""Counts the bytes that nodes send, by what becomes of them."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from gossipgroups.protocol.ids import Address
from gossipgroups.protocol.wire.codec import pack_section
from gossipgroups.protocol.wire.messages import AckRequest, Acks
from sims.engine import Process, Watcher


@dataclass
class Traffic(Watcher):
    """The bytes of all nodes' datagrams, including probes and gossip."""

    total: int = 0
    dropped: int = 0
    """The part that the network has dropped."""
    acknowledgements: int = 0
    """The part that has arrived and acknowledges views. It grows with the number of changed groups."""

    @property
    def for_repair(self) -> int:
        """The bytes that have arrived, apart from acknowledgements."""
        return self.total - self.dropped - self.acknowledgements

    def sent(self, process: Process, datagram: bytes, target: Address, arrivals: Sequence[float]) -> None:
        self.total += len(datagram)
        if not arrivals:
            self.dropped += len(datagram)
            return
        for section in process.node.read(datagram).sections:
            # A node of another release has its own classes, and is not measured.
            if isinstance(section, Acks | AckRequest):
                self.acknowledgements += len(pack_section(section))
