"""Measures when a node is first pinged after a fault."""

from collections.abc import Sequence

from gossipgroups.protocol.ids import Address
from gossipgroups.protocol.wire.messages import Ping
from sims.engine import Process, Simulation, Watcher


class FirstPing(Watcher):
    """Records the time of the first ping to the watched address."""

    def __init__(self) -> None:
        self.at: float | None = None
        self._target: Address | None = None

    def watch(self, target: Address) -> None:
        """Wait for the next ping to this address."""
        self._target, self.at = target, None

    def began(self, simulation: Simulation) -> None:
        self._simulation = simulation

    def sent(self, process: Process, datagram: bytes, target: Address, arrivals: Sequence[float]) -> None:
        if target == self._target and self.at is None:
            sections = process.node.read(datagram).sections
            if any(isinstance(section, Ping) for section in sections):
                self.at = self._simulation.now
