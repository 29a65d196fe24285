"""The hosts of a cluster: a network namespace for each node if possible, or else the loopback interface."""

import os
import subprocess
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import partial
from itertools import count
from math import inf

import trio

from sims.peers.ports import free_port
from sims.processes.cluster import ROOT
from sims.processes.namespaces import PORT, Network
from sims.processes.relay import ip_of, open_relay

_ports = count(PORT)


@dataclass(frozen=True, slots=True)
class Host:
    """Where a node runs. Without a namespace, it can be neither unplugged nor metered."""

    ip: str = "127.0.0.1"
    namespace: str | None = None
    cable: tuple[str, ...] = ()
    """The command prefix that configures the bridge's end of this host's link."""
    limit: Callable[[float], Awaitable[None]] | None = None
    """Behind a relay, sets the rate of its uplink in bytes a second."""

    @property
    def prefix(self) -> tuple[str, ...]:
        """The command prefix that runs a program on this host."""
        return () if self.namespace is None else ("ip", "netns", "exec", self.namespace)

    def new_address(self) -> str:
        """Return an address with a new port, so that a node is not mistaken for its predecessor."""
        return f"{self.ip}:{free_port() if self.namespace is None else next(_ports)}"

    async def set_link(self, state: str) -> None:
        """Plug the host in ("up") or unplug it ("down")."""
        if self.limit is None:
            await trio.run_process([*self.cable, state])
        else:
            await self.limit(inf if state == "up" else 0)

    @asynccontextmanager
    async def run_traffic(self, action: str, ip: str) -> AsyncIterator[trio.abc.ReceiveStream]:
        """Run a program of `traffic.py` during the block, and yield its output."""
        command = [*self.prefix, sys.executable, "-m", "sims.peers.traffic", action, ip]
        process = await trio.lowlevel.open_process(command, stdout=subprocess.PIPE, cwd=ROOT)
        assert process.stdout is not None
        try:
            yield process.stdout
        finally:
            process.kill()
            with trio.CancelScope(shield=True):
                await process.wait()
                await process.stdout.aclose()


@dataclass(frozen=True, slots=True)
class Links:
    """The network between the hosts."""

    isolated: bool
    """Whether each node has its own network namespace."""
    round_trip: float = 0.0
    loss: float = 0.0

    @property
    def has_relay(self) -> bool:
        """Whether packets pass through `sims.processes.relay`."""
        return bool(self.round_trip or self.loss)


@asynccontextmanager
async def open_hosts(name: str, size: int, links: Links) -> AsyncIterator[list[Host]]:
    """Create the hosts of one cluster, and remove them on exit."""
    if not links.isolated:
        yield [Host()] * size
        return
    if links.has_relay:
        async with open_relay(f"gg{os.getpid()}-{name}", size, links.round_trip, links.loss) as relay:
            places = enumerate(relay.namespaces)
            yield [
                Host(ip_of(index), namespace, limit=partial(relay.limit, index))
                for index, namespace in places
            ]
        return
    network = Network(f"gg{os.getpid()}-{name}", (size, 0))
    try:
        await network.create()
        ips = [endpoint.partition(":")[0] for endpoint in network.endpoints]
        hosts = [
            Host(ip, namespace, ("ip", "-n", network.hub, "link", "set", f"port{index}"))
            for index, (ip, namespace) in enumerate(zip(ips, network.namespaces, strict=True))
        ]
        for host in hosts:
            await _silence(host, ips)
        yield hosts
    finally:
        with trio.CancelScope(shield=True):
            await network.remove()


async def _silence(host: Host, ips: list[str]) -> None:
    """Stop ARP and IPv6 discovery, which would count as traffic.

    Dynamic ARP entries could also overflow the kernel's table, whose limit is shared by all namespaces.
    """
    commands = [
        f"link set eth0 address {_mac(host.ip)} addrgenmode none",
        "address flush dev eth0 scope link",
        *(f"neighbour replace {ip} lladdr {_mac(ip)} dev eth0 nud permanent" for ip in ips),
    ]
    await trio.run_process([*host.prefix, "ip", "-batch", "-"], stdin="\n".join(commands).encode() + b"\n")


def _mac(ip: str) -> str:
    return ":".join(f"{int(octet):02x}" for octet in ("2", "0", *ip.split(".")))
