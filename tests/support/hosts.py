"""Virtual hosts, switches and routers built from network namespaces.

Requires Linux, root, iproute2 and nftables. Closing a `Lab` removes everything that it created.
"""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import sys
import threading
from itertools import count
from pathlib import Path
from types import TracebackType
from typing import Any, Self

from tests.support.waiting import wait_until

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


class Process:
    """A `gossipgroups node` process. `lines` collects its events and `errors` its log lines."""

    def __init__(self, host: Host, *options: str) -> None:
        self.host = host
        self.lines: list[dict[str, Any]] = []
        self.errors: list[str] = []
        self._process = subprocess.Popen(
            [*host.within, *PROGRAM, "node", "--json", *options],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            start_new_session=True,
        )
        self._readers = [threading.Thread(target=read) for read in (self._read_lines, self._read_errors)]
        for reader in self._readers:
            reader.start()

    def wait_for(self, event: str, **values: Any) -> dict[str, Any]:
        """Wait for the first matching event and return it."""
        found: list[dict[str, Any]] = []

        def found_or_exited() -> bool:
            found[:] = [
                line
                for line in list(self.lines)
                if line["event"] == event and all(line.get(key) == value for key, value in values.items())
            ]
            return bool(found) or self._process.poll() is not None

        wait_until(found_or_exited)
        assert found, f"no {event}: {self.lines} {self.errors}"
        return found[0]

    def count(self, *events: str) -> int:
        """Return the number of events of the given kinds so far."""
        return sum(line["event"] in events for line in list(self.lines))

    def kill(self) -> None:
        """Kill the process with SIGKILL."""
        if self._process.poll() is None:
            os.killpg(self._process.pid, signal.SIGKILL)
        self._process.wait()
        for reader in self._readers:
            reader.join()

    def _read_lines(self) -> None:
        assert self._process.stdout is not None
        with self._process.stdout as lines:
            for line in lines:
                self.lines.append(json.loads(line))

    def _read_errors(self) -> None:
        assert self._process.stderr is not None
        with self._process.stderr as lines:
            for line in lines:
                self.errors.append(line.strip())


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
        process = Process(host, *options)
        self._processes.append(process)
        return process


def members(process: Process, group: str) -> set[str]:
    """Return a group's members according to one process's events."""
    seen: set[str] = set()
    for line in list(process.lines):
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
