"""The network of a coordinator: that of the operating system, or a simulated one in tests.

A coordinator gets everything from outside through its network: sockets, addresses of names, other
coordinators of this machine, and random numbers. So with a simulated network, a run can be repeated. A
coordinator takes the network of the context in which it is opened, and keeps it.
"""

from __future__ import annotations

import os
import random
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from ipaddress import ip_address
from typing import Protocol

import trio

from gossipgroups.config import Config
from gossipgroups.discovery.local_directory import LocalDirectory
from gossipgroups.discovery.seeds import Resolver, Seeds, SystemResolver
from gossipgroups.protocol.ids import Address, Random
from gossipgroups.protocol.keys import Entropy
from gossipgroups.transport.reactor import thread
from gossipgroups.transport.reactor.thread import Abandon
from gossipgroups.transport.tcp.interface import Connections
from gossipgroups.transport.tcp.kernel import open_connections
from gossipgroups.transport.udp.advertise import AddressFinder, OwnAddress
from gossipgroups.transport.udp.binding import open_datagrams
from gossipgroups.transport.udp.interface import Datagrams


class Network(Resolver, Protocol):
    """Everything that a coordinator needs from outside."""

    open_to_strangers: bool
    """Whether other programs can send datagrams here."""

    async def bind(self, bind: Address, nursery: trio.Nursery) -> Datagrams:
        """Returns a bound socket. Raises `OSError`, which names the address, if it cannot be bound."""

    def connections(self, datagrams: Datagrams, config: Config) -> Connections | None:
        """Returns the TCP connections of the coordinator with this socket. `None` if it cannot have any."""

    def address_finder(self, datagrams: Datagrams, told: Address) -> AddressFinder | None:
        """Returns what finds a new address to tell others, or `None` if the bound one never changes."""

    def directory(self, cluster: str) -> Seeds:
        """Returns where a coordinator without seeds finds others of its cluster."""

    def chance(self, address: Address) -> Random:
        """Returns the random numbers of the node with this address."""

    def entropy(self, address: Address) -> Entropy:
        """Returns the source of random bytes with which this node encrypts."""

    def spawn(self, run: Callable[[], Awaitable[None]], abandon: Abandon) -> None:
        """Run a coordinator of the blocking API. `abandon` is called with an error if it cannot go on."""


class KernelNetwork(SystemResolver):
    """The network of the operating system, with its resolver, random numbers, and the per-user directory."""

    open_to_strangers = True

    async def bind(self, bind: Address, nursery: trio.Nursery) -> Datagrams:  # noqa: D102
        return await open_datagrams(bind, nursery)

    def connections(self, datagrams: Datagrams, config: Config) -> Connections | None:  # noqa: D102
        return open_connections(datagrams, config)

    def address_finder(self, datagrams: Datagrams, told: Address) -> AddressFinder | None:  # noqa: D102
        bound = datagrams.address
        return OwnAddress(bound, told) if ip_address(bound.host).is_unspecified else None

    def directory(self, cluster: str) -> Seeds:  # noqa: D102
        return LocalDirectory(cluster)

    def chance(self, address: Address) -> Random:  # noqa: D102
        # The numbers of pings and cookies come from it. Nobody may predict them from those seen before.
        return random.SystemRandom()

    def entropy(self, address: Address) -> Entropy:  # noqa: D102
        return os.urandom

    def spawn(self, run: Callable[[], Awaitable[None]], abandon: Abandon) -> None:  # noqa: D102
        thread.spawn(run, abandon)


KERNEL: Network = KernelNetwork()
"""The only network for the gossip thread. A simulated one belongs to the trio run of its test."""

in_asyncio: ContextVar[bool] = ContextVar("gossipgroups.in_asyncio", default=False)
"""Whether an asyncio program runs here as a task of a trio run, on a simulated network."""

current_network: ContextVar[Network] = ContextVar("gossipgroups.network", default=KERNEL)
"""The network of coordinators that are opened in this context, or in tasks started from it."""
