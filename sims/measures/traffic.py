"""Counts each process's traffic in one-second windows.

Sizes include IPv4 and UDP headers. Datagrams count as sent on departure and, unless lost, as received on
arrival. Rates cover the whole seconds during which a process runs.
"""

from array import array
from collections.abc import Collection, Sequence
from typing import NamedTuple

from gossipgroups.protocol.ids import Address
from gossipgroups.testing.medium import HEADER_BYTES
from sims.engine import Process, Simulation, Watcher
from sims.measures.quantile import quantile


class Rate(NamedTuple):
    """The mean, 99th percentile and maximum of all windows, in KB (1,000 bytes) per second."""

    mean: float
    p99: float
    highest: float


class Traffic(Watcher):
    """Counts the bytes that each process sends and receives in each second."""

    def __init__(self) -> None:
        self._sent: dict[Address, array[int]] = {}
        self._received: dict[Address, array[int]] = {}

    def began(self, simulation: Simulation) -> None:
        self._simulation = simulation

    def started(self, process: Process) -> None:
        self._sent.setdefault(process.address, array("q"))
        self._received.setdefault(process.address, array("q"))

    def sent(self, process: Process, datagram: bytes, target: Address, arrivals: Sequence[float]) -> None:
        size = len(datagram) + HEADER_BYTES
        # Datagrams depart at the end of the turn.
        _add(self._sent[process.address], max(self._simulation.now, process.busy_until), size)
        received = self._received.get(target)
        if received is not None:
            for arrival in arrivals:
                _add(received, arrival, size)

    def rates(self, first: int, last: int, without: Collection[Address] = ()) -> tuple[Rate, Rate]:
        """Return the receive and send rates between two seconds, excluding the processes in `without`."""
        return _rate(self._received, first, last, without), _rate(self._sent, first, last, without)


def _add(windows: array[int], time: float, size: int) -> None:
    second = int(time)
    if second >= len(windows):
        windows.extend([0] * (second + 1 - len(windows)))
    windows[second] += size


def _rate(windows: dict[Address, array[int]], first: int, last: int, without: Collection[Address]) -> Rate:
    counts: list[int] = []
    for address, per_second in windows.items():
        if address not in without:
            subset = per_second[first:last]
            counts += subset
            counts += [0] * (last - first - len(subset))
    if not counts:
        return Rate(0.0, 0.0, 0.0)
    p99 = quantile(counts, 0.99) or 0.0
    return Rate(sum(counts) / len(counts) / 1000, p99 / 1000, max(counts) / 1000)
