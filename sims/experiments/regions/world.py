"""Five cloud regions and the links between their machines.

Machines are assigned to regions round-robin. A link's conditions depend only on the regions of its endpoints.
"""

from gossipgroups.testing.latency import LogNormal, Uniform
from gossipgroups.testing.medium import Line
from sims.engine import Simulation
from sims.engine.simulation import host_of

REGIONS = ("Washington", "Frankfurt", "Tokyo", "Sydney", "São Paulo")
ROUND_TRIPS = {
    frozenset(("Washington", "Frankfurt")): 0.091,
    frozenset(("Washington", "Tokyo")): 0.166,
    frozenset(("Washington", "Sydney")): 0.216,
    frozenset(("Washington", "São Paulo")): 0.119,
    frozenset(("Frankfurt", "Tokyo")): 0.231,
    frozenset(("Frankfurt", "Sydney")): 0.250,
    frozenset(("Frankfurt", "São Paulo")): 0.198,
    frozenset(("Tokyo", "Sydney")): 0.115,
    frozenset(("Tokyo", "São Paulo")): 0.285,
    frozenset(("Sydney", "São Paulo")): 0.328,
}
"""Mean RTTs between regions in seconds, in the slower direction, from 17 August to 15 September 2024.

IBM Cloud publishes them in "Network latency dashboards" (github.com/ibm-cloud-docs/vpc,
`_include-segments/network-latency.md`). RTTs between the zones of one region are 0.1 to 2.4 ms.
"""
INSIDE = Uniform(0.00025, 0.001)
"""One-way latency within a region, for an RTT of 0.5 to 2 ms."""
JITTER, SPIKE_JITTER = 0.1, 1.0
"""Log-normal sigma of inter-region latency: p99 is 1.26 times the median, or 10 times in a spike."""
SPIKE_EVERY, SPIKE = 30.0, 5.0
"""Period and duration of jitter spikes, in seconds."""


def region_of(index: int) -> str:
    """Return the region of a host index."""
    return REGIONS[index % len(REGIONS)]


def one_way(source: str, target: str) -> float:
    """Return the median one-way latency in seconds between or within regions."""
    if source == target:
        return (INSIDE.shortest + INSIDE.longest) / 2
    return ROUND_TRIPS[frozenset((source, target))] / 2


def soonest(origin: str) -> float:
    """Return the minimum seconds in which any protocol could converge on a change made in `origin`.

    Every node needs an acknowledgement from every other node. The bound uses median latencies.
    """
    return max(one_way(origin, one) + one_way(one, other) for one in REGIONS for other in REGIONS)


class World:
    """Assigns a simulation's hosts to regions and configures their links."""

    def __init__(self, simulation: Simulation, places: int) -> None:
        self._simulation = simulation
        self._loss = 0.0
        self.region_of = {host_of(index): region_of(index) for index in range(places)}
        """The region of each host."""
        simulation.medium.line = Line(latency=INSIDE)
        self._configure_links()

    def lose(self, fraction: float) -> None:
        """Set the loss rate between regions."""
        self._loss = fraction
        self._configure_links()

    def spike(self) -> None:
        """Start periodic jitter spikes, each on the links of one random region."""
        self._configure_links(spiking=self._simulation.random.choice(REGIONS))
        self._simulation.after(SPIKE, self._configure_links)
        self._simulation.after(SPIKE_EVERY, self.spike)

    def cut_off(self, region: str) -> None:
        """Isolate a region until `Medium.mend` is called."""
        self._simulation.medium.partition(
            [host for host, host_region in self.region_of.items() if host_region == region]
        )

    def _configure_links(self, spiking: str | None = None) -> None:
        lines = {
            (source, target): Line(
                latency=LogNormal(
                    one_way(source, target), SPIKE_JITTER if spiking in (source, target) else JITTER
                ),
                loss=self._loss,
            )
            for source in REGIONS
            for target in REGIONS
            if source != target
        }
        self._simulation.medium.between = {
            (source, target): lines[here, there]
            for source, here in self.region_of.items()
            for target, there in self.region_of.items()
            if here != there
        }
