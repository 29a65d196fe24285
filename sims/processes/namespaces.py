"""A network of hosts, built from network namespaces, that can be partitioned and healed.

    node 0 ─┐                 ┌─ node 3
    node 1 ─┼─ bridge ─cable─ bridge
    node 2 ─┘                 └─ node 4

Everything lives in dedicated namespaces, which are deleted on exit. The host's network is not modified.
"""

import os
import shutil
import socket
import subprocess
import sys
from collections.abc import AsyncIterator, Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from itertools import count

import trio

PORT = 7946
_network_numbers = count()


def enter_namespace(name: str) -> None:
    """Move the calling thread into the network namespace with this name."""
    with open(f"/run/netns/{name}", "rb") as file:
        os.setns(file, os.CLONE_NEWNET)


def create_in_namespace(name: str | None, make: Callable[[], socket.socket]) -> socket.socket:
    """Create a socket in the named namespace, or in the current one if `name` is `None`.

    A socket stays in the namespace where it was created, whichever thread uses it. A short-lived thread
    therefore enters the namespace, which leaves the rest of the process unaffected.
    """
    if name is None:
        return make()
    with ThreadPoolExecutor(1) as thread:
        thread.submit(enter_namespace, name).result()
        return thread.submit(make).result()


def unavailable_reason() -> str | None:
    """Return the reason why network namespaces are unavailable, or `None` if they work."""
    if sys.platform != "linux":
        return "network namespaces require Linux"
    if shutil.which("ip") is None:
        return "network namespaces require the ip command (iproute2)"
    if os.geteuid() != 0:
        return "network namespaces require root"
    probe = subprocess.run(["unshare", "--net", "true"], capture_output=True, text=True, check=False)
    return (
        None if probe.returncode == 0 else f"network namespaces are not allowed here: {probe.stderr.strip()}"
    )


def address_of(node: int) -> str:
    """Return the IP address of the node with this index."""
    return f"10.77.0.{node + 1}"


class Network:
    """Nodes on two bridges that are connected by a veth pair."""

    def __init__(self, name: str, sides: Sequence[int]) -> None:
        self._name = name
        self._hub = f"{name}-hub"
        self._sides = [side for side, size in enumerate(sides) for _ in range(size)]
        self._nodes = [f"{name}-{index}" for index in range(len(self._sides))]

    @property
    def prefixes(self) -> list[list[str]]:
        """The command prefix that enters each node's namespace."""
        return [["ip", "netns", "exec", node] for node in self._nodes]

    @property
    def hub(self) -> str:
        """The namespace of the bridges; the link of node n is `port<n>` there."""
        return self._hub

    @property
    def namespaces(self) -> list[str]:
        """The namespace of each node."""
        return list(self._nodes)

    @property
    def endpoints(self) -> list[str]:
        """The address of each node."""
        return [f"{address_of(index)}:{PORT}" for index in range(len(self._nodes))]

    async def create(self) -> None:
        """Create the namespaces, bridges and links."""
        hub = ["-n", self._hub]
        await _ip("netns", "add", self._hub)
        for side in (0, 1):
            await _ip(*hub, "link", "add", f"bridge{side}", "type", "bridge")
            await _ip(*hub, "link", "set", f"bridge{side}", "up")
        await _ip(*hub, "link", "add", "cable0", "type", "veth", "peer", "name", "cable1")
        for side in (0, 1):
            await _ip(*hub, "link", "set", f"cable{side}", "master", f"bridge{side}", "up")
        for node in range(len(self._nodes)):
            await self._connect(node)

    async def add_node(self) -> int:
        """Add a node to the first side, and return its index."""
        node = len(self._nodes)
        self._sides.append(0)
        self._nodes.append(f"{self._name}-{node}")
        await self._connect(node)
        return node

    async def _connect(self, node: int) -> None:
        hub, name, port = ["-n", self._hub], self._nodes[node], f"port{node}"
        await _ip("netns", "add", name)
        await _ip(*hub, "link", "add", port, "type", "veth", "peer", "name", "eth0", "netns", name)
        await _ip(*hub, "link", "set", port, "master", f"bridge{self._sides[node]}", "up")
        await _ip("-n", name, "address", "add", f"{address_of(node)}/24", "dev", "eth0")
        await _ip("-n", name, "link", "set", "eth0", "up")
        await _ip("-n", name, "link", "set", "lo", "up")

    async def run(self, node: int, *command: str) -> None:
        """Run a command in a node's namespace."""
        await trio.run_process([*self.prefixes[node], *command])

    async def cut(self) -> None:
        """Take down the link between the bridges."""
        await _ip("-n", self._hub, "link", "set", "cable0", "down")

    async def heal(self) -> None:
        """Restore the link between the bridges."""
        await _ip("-n", self._hub, "link", "set", "cable0", "up")

    async def set_link(self, node: int, *, up: bool) -> None:
        """Connect or disconnect one node."""
        await _ip("-n", self._hub, "link", "set", f"port{node}", "up" if up else "down")

    async def remove(self) -> None:
        """Delete the namespaces, even after an incomplete setup."""
        for name in (*self._nodes, self._hub):
            await trio.run_process(["ip", "netns", "delete", name], check=False, capture_stderr=True)


@asynccontextmanager
async def open_network(sides: Sequence[int]) -> AsyncIterator[Network]:
    """Create a network with the given number of nodes on each of two sides."""
    network = Network(f"gg{os.getpid()}-{next(_network_numbers)}", sides)
    try:
        await network.create()
        yield network
    finally:
        with trio.CancelScope(shield=True):
            await network.remove()


async def _ip(*arguments: str) -> None:
    await trio.run_process(["ip", *arguments])
