"""Makes the remote queries of a past, as overlapping commands with `--seeds` do.

- **query**: each gets the state within the commands' default timeout.
"""

import random
from collections.abc import Sequence
from itertools import count

from gossipgroups.protocol.ids import Address
from gossipgroups.protocol.remote_reader import Observer
from gossipgroups.protocol.wire.seal import make_seal
from sims.engine import Process, Simulation, Watcher
from sims.engine.simulation import CLUSTER
from sims.invariants import Broken
from sims.invariants.outsiders import Outsiders

HOST = "10.201.0.1"
OVERLAPPING = 4
"""The number of queries that run at once."""
LATENCY = 0.002
"""Seconds that a query's datagram takes to reach the node."""
STAGGER = 0.0015
"""Seconds between the starts of overlapping queries, so that one's handshake falls into another's."""
RETRY_INTERVAL, TIMEOUT = 0.25, 5.0


class Queries(Watcher):
    """Connects observers to a simulation, in which they have no process."""

    def __init__(self, outsiders: Outsiders) -> None:
        self._outsiders = outsiders
        self._open: dict[Address, Observer] = {}
        self._ports = count(1)
        self._simulation: Simulation

    def began(self, simulation: Simulation) -> None:
        self._simulation = simulation
        self._rng = random.Random(f"queries {simulation.seed}")
        simulation.silent.add(HOST)  # or each reply would also be refused

    def sent(self, process: Process, datagram: bytes, target: Address, arrivals: Sequence[float]) -> None:
        if target in self._open:
            for arrival in arrivals:
                self._simulation.at(arrival, self._receive, target, datagram)

    def make(self, total: int, node_address: Address) -> None:
        """Make `total` queries of one node. Raises `Broken` if one fails."""
        simulation = self._simulation
        for done in range(0, total, OVERLAPPING):
            for _ in range(min(OVERLAPPING, total - done)):
                self._begin(node_address)
                simulation.advance(STAGGER)
            if not simulation.advance_until(lambda: not self._open, TIMEOUT, LATENCY):
                raise Broken("query", f"after {done} queries, {len(self._open)} more got no state")

    def _begin(self, node_address: Address) -> None:
        address = Address(HOST, next(self._ports))
        self._outsiders[address] = "query"
        seal = make_seal(CLUSTER, self._simulation.keys, self._rng.randbytes)
        self._open[address] = Observer(seal, self._rng)
        self._ask(address, node_address)

    def _ask(self, address: Address, node_address: Address) -> None:
        if observer := self._open.get(address):
            observer.ask((node_address,))
            self._flush(address, observer)
            self._simulation.after(RETRY_INTERVAL, self._ask, address, node_address)

    def _receive(self, address: Address, datagram: bytes) -> None:
        if observer := self._open.get(address):
            observer.receive(datagram, self._simulation.now)
            self._flush(address, observer)

    def _flush(self, address: Address, observer: Observer) -> None:
        for datagram, target in observer.datagrams():
            self._simulation.after(LATENCY, self._simulation.arrive, datagram, address, target)
        if observer.is_complete:
            del self._open[address]
            self._simulation.tally["remote query"] += 1
