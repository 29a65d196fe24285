"""A small cluster of applications, each with a real coordinator, on a simulated network."""

from dataclasses import dataclass
from pathlib import Path

import trio

from gossipgroups import Config, Coordinator, Key, KeyRing, open_coordinator
from gossipgroups.settings.key_source import KeyFile
from gossipgroups.testing import SimulatedNetwork

GROUP = "workers"
KEYS = KeyRing([Key(bytes(range(32)))])
HEARTBEAT_PERIODS = 10
"""Probe periods between an application's heartbeats, which renew its lease and update its capabilities."""


@dataclass
class Application:
    """The application on one host. Its settings and traffic counters survive a restart."""

    host: str
    seeds: list[str]
    keys: KeyRing | KeyFile = KEYS
    advertise: str | None = None
    key_ids: tuple[str, ...] = KEYS.ids
    """The keys that its coordinator should have."""
    hangs_until: trio.Event | None = None
    heartbeats: int = 0
    coordinator: Coordinator | None = None
    task: trio.lowlevel.Task | None = None
    _datagrams: int = 0
    _bytes: int = 0

    async def run(self, config: Config) -> None:
        """Join the group and send heartbeats until cancelled. Raises if the coordinator crashes."""
        interval = HEARTBEAT_PERIODS * config.probe_period
        self.task = trio.lowlevel.current_task()
        async with open_coordinator(
            self.host,
            bind="0.0.0.0:7946",
            advertise=self.advertise,
            seeds=self.seeds,
            config=config,
            start_alone=True,
            lease=3 * interval,
            keys=self.keys,
        ) as coordinator:
            self.coordinator = coordinator
            try:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._work, coordinator, interval)
                    await coordinator.wait_stopped()
            finally:
                self._datagrams, self._bytes = self.sent()
                self.coordinator = self.task = None

    def sent(self) -> tuple[int, int]:
        """Return the number of datagrams and bytes sent so far."""
        stats = self.coordinator.stats() if self.coordinator else {}
        return self._datagrams + stats.get("sent", 0), self._bytes + stats.get("sent_bytes", 0)

    async def _work(self, coordinator: Coordinator, interval: float) -> None:
        coordinator.watch_leave_group(GROUP, lambda event: None)
        await coordinator.join_group(GROUP, self.heartbeats, create=True)
        while True:
            while self.hangs_until is None:
                self.heartbeats += 1
                coordinator.renew_lease()
                await coordinator.update_capabilities(GROUP, self.heartbeats, wait=False)
                await trio.sleep(interval)
            await self.hangs_until.wait()
            self.hangs_until = None


class Cluster:
    """A cluster whose first host is the seed. The last host suffers the fault and uses a key file."""

    def __init__(self, nodes: int, config: Config, seed: int, directory: Path, nursery: trio.Nursery) -> None:
        hosts = [f"node-{number}" for number in range(1, nodes + 1)]
        self.config = config
        self.network = SimulatedNetwork(seed, hosts=hosts)
        self.tcp = self.network._udp.tcp
        self.applications = [Application(host, seeds=hosts[:1]) for host in hosts]
        self.victim = self.applications[-1]
        self.victim.keys = self.key_file = KeyFile(directory / "keys")
        self.key_file.write(KEYS)
        self._nursery = nursery

    def launch(self, application: Application) -> None:
        """Start or restart one application."""
        self._nursery.start_soon(self.network.run, application.host, application.run, self.config)

    async def start(self) -> None:
        """Start all applications, and give them time to form a cluster if they can."""
        for application in self.applications:
            self.launch(application)
            await trio.sleep(3.3 * self.config.probe_period)

    def symptom(self) -> str | None:
        """Describe one way in which the cluster is unhealthy, or return `None` if it is healthy."""
        expected = {application.host: application.heartbeats for application in self.applications}
        for application in self.applications:
            host, coordinator = application.host, application.coordinator
            if coordinator is None:
                return f"{host} is not running"
            if GROUP not in coordinator.get_groups():
                return f"{host} lacks the group"
            if (members := coordinator.get_members_with_capabilities(GROUP)) != expected:
                return f"{host} sees {members} instead of {expected}"
            if not coordinator.stats()["reachable"]:
                return f"{host} considers itself unreachable"
            if coordinator.node.key_ids != application.key_ids:
                return f"{host} has outdated keys"
        wanted = min(self.config.connections, len(self.applications) - 1)
        for address, process in self.tcp.processes.items():
            if len(process.established) < wanted:
                return f"{address} has {len(process.established)} of {wanted} TCP connections"
        return None
