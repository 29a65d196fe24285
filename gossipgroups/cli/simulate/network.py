"""The network of `gossipgroups.testing`, with a scenario's hosts and links."""

from collections.abc import Sequence
from hashlib import blake2b
from itertools import permutations

import trio

from gossipgroups.cli.simulate.scenario import Outage, Scenario, node_name
from gossipgroups.cli.simulate.summary import Traffic
from gossipgroups.config import Config
from gossipgroups.testing.connections import SimulatedConnections
from gossipgroups.testing.medium import HEADER_BYTES, Line
from gossipgroups.testing.network import SimulatedNetwork
from gossipgroups.testing.sockets import Packet
from gossipgroups.transport.udp.interface import Datagrams

PORT = 7946


class ScenarioNetwork(SimulatedNetwork):
    """Counts traffic, and resolves unknown names to the seed nodes, so that production URLs work."""

    def __init__(self, scenario: Scenario, seed: int, *, sockets: bool = False) -> None:
        self.hosts = [node_name(slot) for slot in range(scenario.slots)]
        super().__init__(
            seed,
            hosts=self.hosts,
            line=Line(latency=scenario.zone_latency, loss=scenario.loss),
            sockets=sockets,
        )
        self.traffic = Traffic(scenario)
        self.trace = blake2b(digest_size=8)
        self.configs: set[Config] = set()
        """Those of all coordinators so far."""
        addresses = [self.address(host) for host in self.hosts]
        self._scenario = scenario
        self._warm_up = scenario.warm_up
        self._slots = {address: slot for slot, address in enumerate(addresses)}
        self._seeds = addresses[: scenario.seed_nodes]
        self._udp.on_send = self._count
        if scenario.latency != scenario.zone_latency:
            line = self.line.but(latency=scenario.latency)
            for zone in range(len(scenario.zones)):
                links = permutations((addresses[slot] for slot in scenario.zone_slots(zone)), 2)
                self._udp.medium.between.update(dict.fromkeys(links, line))

    def set_losses(self, lossy: Sequence[Outage]) -> None:
        """Give every link the conditions that it has during these outages."""
        addresses = list(self._slots)
        for slots, latency, loss in self._scenario.links(lossy):
            pairs = permutations((addresses[slot] for slot in slots), 2)
            self._udp.medium.between.update(dict.fromkeys(pairs, Line(latency=latency, loss=loss)))

    def _count(self, packet: Packet) -> None:
        now, slot = trio.current_time(), self._slots[packet.source.host]
        self.traffic.add(now - self._warm_up, slot, 1, len(packet.datagram) + HEADER_BYTES)
        self.trace.update(f"{now} {slot} {packet.target}".encode() + packet.datagram)

    def connections(self, datagrams: Datagrams, config: Config) -> SimulatedConnections | None:
        """Note a new coordinator's configuration, and return its TCP connections."""
        self.configs.add(config)
        return super().connections(datagrams, config)

    async def look_up(self, name: str) -> Sequence[str]:
        """Resolve a host name."""
        return await super().look_up(name) or self._seeds

    async def look_up_service(self, service: str) -> Sequence[tuple[str, int]]:
        """Resolve an SRV name."""
        return await super().look_up_service(service) or [(seed, PORT) for seed in self._seeds]
