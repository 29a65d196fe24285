"""What the hosts' kernels share for simulated sockets: bound ports, timers, and the state of each machine."""

from collections import Counter
from collections.abc import Callable, Iterator
from functools import partial
from random import Random
from typing import Any

import trio

from gossipgroups.protocol.ids import Address
from gossipgroups.testing.connections import Action
from gossipgroups.testing.hosts import ANY, Hosts
from gossipgroups.testing.sockets import SimulatedUdp

EPHEMERAL_PORTS = range(32_768, 61_000)
"""Linux's default `ip_local_port_range`."""
LOOPBACK_DELAY = 0.00005
"""Seconds that a segment takes within a host. Without a delay, a loop of requests would stop virtual time."""
RETRIES = 5
"""Attempts to reach something that never exists, from which a program seems to need it."""


class TcpStack:
    """The TCP ports and traffic of all programs on one network."""

    def __init__(self, udp: SimulatedUdp, hosts: Hosts) -> None:
        self.hosts = hosts
        self.bound: dict[int, list[Any]] = {}
        """The open sockets that have bound each port, on any host."""
        self.served: set[int] = set()
        """The ports on which any program has listened."""
        self.attempts: Counter[int] = Counter()
        """The number of connections begun, by destination port."""
        self._power_losses: Counter[str] = Counter()
        self._udp = udp
        self._frozen: dict[str, list[Action]] = {}
        """The arrivals and timers that wait at each paused machine."""
        self._ports_tried: Counter[str] = Counter()
        self._connections: Counter[str] = Counter()

    def is_loopback(self, address: str) -> bool:
        """Return whether an address means the same host, wherever it is used."""
        return address.startswith("127.") and not self.hosts.is_simulated(address)

    def sockets_at(self, host: str, address: Address) -> list[Any]:
        """Return a host's sockets whose bound addresses overlap this one."""
        return [
            socket
            for socket in self.bound.get(address.port, ())
            if socket.process.host == host
            and socket.process.is_alive  # a crashed one closes its sockets only after it has unwound
            and (address.host == ANY or socket.name.host in (ANY, address.host))
        ]

    def has_coordinator(self, host: str, port: int) -> bool:
        """Return whether a coordinator listens on a TCP port."""
        return Address(host, port) in self._udp.tcp.processes

    def free_port(self, host: str) -> int | None:
        """Return a host's next free ephemeral port, if it has one."""
        for _ in EPHEMERAL_PORTS:
            port = EPHEMERAL_PORTS[self._ports_tried[host] % len(EPHEMERAL_PORTS)]
            self._ports_tried[host] += 1
            if not (self.sockets_at(host, Address(ANY, port)) or self.has_coordinator(host, port)):
                return port
        return None

    def new_rngs(self, host: str) -> tuple[Random, Random]:
        """Return the RNGs for both directions of a host's next connection.

        Servers close their connections in the order of a set, which must not change any delay.
        """
        self._connections[host] += 1
        number = Address(host, self._connections[host])
        return self._udp.random_numbers("client", number), self._udp.random_numbers("server", number)

    def arrival_time(self, source: Address, target: str, rng: Random) -> float | None:
        """Return when a segment that is sent now reaches a host, or `None` if it is lost."""
        if target == source.host:
            return trio.current_time() + LOOPBACK_DELAY
        return self._udp.tcp.arrival_time(source, Address(target, 0), rng)

    def call_at(self, time: float, source: Address, action: Action) -> None:
        """Call a function at a virtual time. `source` orders simultaneous calls."""
        self._udp.start()
        self._udp.call_at(time, source, action)

    def power_off(self, host: str) -> None:
        """Make a machine forget its connections, including those of processes that have exited."""
        self._power_losses[host] += 1

    def watch_power(self, host: str) -> Callable[[], bool]:
        """Return a function that tells whether a machine has gone down since this call."""
        before = self._power_losses[host]
        return lambda: self._power_losses[host] != before

    def is_down(self, host: str) -> bool:
        """Return whether a machine answers nothing."""
        return host in self._udp.silent

    def is_frozen(self, host: str) -> bool:
        """Return whether a machine is paused."""
        return host in self._frozen

    def when_running(self, host: str, action: Action) -> None:
        """Call a function of a host's kernel: now, or when the machine is no longer paused."""
        if host in self._frozen:
            self._frozen[host].append(action)
        else:
            action()

    def freeze(self, host: str) -> None:
        """Queue the segments for a host, as a hypervisor does for a paused machine, and halt its timers."""
        self._frozen.setdefault(host, [])

    def thaw(self, host: str) -> None:
        """Deliver the segments that waited for a host, and run its timers that are overdue."""
        for action in self._frozen.pop(host, ()):
            self.call_at(trio.current_time(), Address(host, 0), partial(self.when_running, host, action))

    def warnings(self) -> Iterator[str]:
        """Describe what programs kept trying to reach, although it was never there."""
        for name, count in self.hosts.unknown_names.items():
            if count >= RETRIES and name.lower() not in self.hosts.names:
                yield f"no simulated host is named {name!r}, so all calls to it failed; add it, or mock it"
        for port, count in self.attempts.items():
            if count >= RETRIES and port not in self.served:
                yield (
                    f"no simulated program listened on port {port}, so all connections to it failed; run "
                    "that server on a simulated host, or mock it"
                )
