"""Virtual hosts, switches and routers built from network namespaces.

Requires Linux, root, iproute2 and nftables. Closing a `Lab` removes everything that it created.
"""

import os
import shutil
import subprocess
import sys
from itertools import count
from pathlib import Path
from types import TracebackType
from typing import Self

from tests.support.process import Process

PROGRAM = (sys.executable, "-m", "gossipgroups.cli")


def missing_requirement() -> str:
    """Return the reason why namespaces are unavailable, or an empty string."""
    if sys.platform != "linux" or os.geteuid() != 0:
        return "needs Linux and root"
    missing = [tool for tool in ("ip", "nft") if shutil.which(tool) is None]
    if missing:
        return f"needs {' and '.join(missing)}: install iproute2 and nftables"
    name = f"gg{os.getpid()}-0"
    created = _succeeds("ip", "netns", "add", name) and _succeeds("ip", "netns", "del", name)
    return "" if created else "needs permission to create network namespaces"


class Host:
    """A network namespace that initially has only a loopback interface."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.within = ("ip", "netns", "exec", name)
        self._files = Path("/etc/netns") / name
        _run("ip", "netns", "add", name)
        self.ip("link set lo up")

    def ip(self, arguments: str) -> None:
        """Run `ip` on this host."""
        _run("ip", "-n", self.name, *arguments.split())

    def nft(self, rules: str) -> None:
        """Load nftables rules."""
        _run(*self.within, "nft", "-f", "-", text=rules)

    def sysctl(self, setting: str) -> None:
        """Set a kernel parameter."""
        _run(*self.within, "sysctl", "-qw", setting)

    def name_hosts(self, lines: str) -> None:
        """Write this host's /etc/hosts, which `ip netns exec` bind-mounts."""
        self._files.mkdir(parents=True, exist_ok=True)
        (self._files / "hosts").write_text(lines)

    def remove(self) -> None:
        """Remove this host."""
        _run("ip", "netns", "del", self.name)
        shutil.rmtree(self._files, ignore_errors=True)

    def add_address(self, interface: str, address: str) -> None:
        """Add an address such as 10.0.0.1/24, skipping duplicate address detection for IPv6."""
        self.ip(f"addr add {address} dev {interface}" + (" nodad" if ":" in address else ""))


class Lab:
    """Creates hosts and processes, and cleans them up on exit."""

    _numbers = count(1)

    def __init__(self) -> None:
        self._hosts: list[Host] = []
        self._processes: list[Process] = []

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        for process in self._processes:
            process.kill()
        for host in self._hosts:
            host.remove()

    def host(self) -> Host:
        """Create an unconnected host."""
        host = Host(f"gg{os.getpid()}-{next(self._numbers)}")
        self._hosts.append(host)
        return host

    def hosts(self, number: int, *networks: str) -> list[Host]:
        """Create hosts on one switch. Host n, counting from 1, gets `network.format(n)` in each network."""
        switch = self.switch()
        hosts = [self.host() for _ in range(number)]
        for index, host in enumerate(hosts, 1):
            self.plug(switch, host, "eth0", *(network.format(index) for network in networks))
        return hosts

    def switch(self) -> Host:
        """Create a switch."""
        switch = self.host()
        switch.ip("link add br0 type bridge")
        switch.ip("link set br0 up")
        return switch

    def plug(self, switch: Host, host: Host, interface: str, *addresses: str) -> None:
        """Connect a host to a switch through a new interface."""
        port = f"port{next(self._numbers)}"
        host.ip(f"link add {interface} type veth peer name {port} netns {switch.name}")
        switch.ip(f"link set {port} master br0 up")
        host.ip(f"link set {interface} up")
        for address in addresses:
            host.add_address(interface, address)

    def cable(self, one: Host, interface: str, other: Host, other_interface: str, mtu: int = 1500) -> None:
        """Connect two hosts directly with a veth pair."""
        one.ip(f"link add {interface} type veth peer name {other_interface} netns {other.name}")
        one.ip(f"link set {interface} mtu {mtu} up")
        other.ip(f"link set {other_interface} mtu {mtu} up")

    def start(self, host: Host, *options: str) -> Process:
        """Start `gossipgroups node` on a host."""
        command = (*host.within, *PROGRAM, "node", "--json", *options)
        process = Process(*command, stdin=subprocess.DEVNULL, start_new_session=True)
        self._processes.append(process)
        return process


def members(process: Process, group: str) -> set[str]:
    """Return a group's members according to one process's events."""
    seen: set[str] = set()
    for line in process.records():
        if line["event"] == "Started":
            seen.update(line["groups"].get(group, ()))
        elif line.get("group_id") == group:
            if line["event"] == "MemberJoinedGroup":
                seen.add(line["member_id"])
            elif line["event"] == "MemberLeftGroup":
                seen.discard(line["member_id"])
    return seen


def _run(*command: str, text: str | None = None) -> None:
    done = subprocess.run(command, input=text, capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{' '.join(command)}: {done.stdout}{done.stderr}"


def _succeeds(*command: str) -> bool:
    return subprocess.run(command, capture_output=True, check=False).returncode == 0
