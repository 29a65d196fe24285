"""The hosts of a cluster: a network namespace for each node if possible, or else the loopback interface."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from itertools import count

import trio

from sims.peers.ports import free_port
from sims.processes.namespaces import PORT, Network

_ports = count(PORT)


@dataclass(frozen=True, slots=True)
class Host:
    """Where a node runs. Without a namespace, it can be neither unplugged nor metered."""

    ip: str = "127.0.0.1"
    namespace: str | None = None
    cable: tuple[str, ...] = ()
    """The command prefix that configures the bridge's end of this host's link."""

    @property
    def prefix(self) -> tuple[str, ...]:
        """The command prefix that runs a program on this host."""
        return () if self.namespace is None else ("ip", "netns", "exec", self.namespace)

    def new_address(self) -> str:
        """Return an address with a new port, so that a node is not mistaken for its predecessor."""
        return f"{self.ip}:{free_port() if self.namespace is None else next(_ports)}"

    async def set_link(self, state: str) -> None:
        """Plug the host in ("up") or unplug it ("down")."""
        await trio.run_process([*self.cable, state])


@asynccontextmanager
async def open_hosts(name: str, size: int, *, isolated: bool) -> AsyncIterator[list[Host]]:
    """Create the hosts of one cluster, and remove them on exit."""
    if not isolated:
        yield [Host()] * size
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
