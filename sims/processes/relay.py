"""Hosts whose links have latency, loss and a limited uplink, on a kernel without netem.

Each host is a network namespace with one TUN device. A child process carries the packets between the devices,
whatever their protocol, and discards those for other addresses. It handles a few thousand packets a second.
"""

import json
import os
import random
import select
import socket
import struct
import subprocess
import sys
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from heapq import heappop, heappush
from itertools import count
from math import inf

import trio

from sims.processes.cluster import ROOT

TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x0001, 0x1000
QUEUE_BYTES = 64_000
"""The capacity of a limited uplink's queue."""
JITTER = 0.05
"""The largest deviation of a packet's delay, as a fraction."""


def ip_of(index: int) -> str:
    """Return a host's address."""
    return f"10.77.0.{index + 1}"


class Relay:
    """Controls the links. `namespaces` has one name for each host."""

    def __init__(self, namespaces: list[str], process: trio.Process) -> None:
        self.namespaces = namespaces
        self._process = process

    async def limit(self, index: int, bytes_per_second: float) -> None:
        """Set the rate of a host's uplink. 0 unplugs the host both ways, and `inf` lifts the limit."""
        assert self._process.stdin is not None
        await self._process.stdin.send_all(json.dumps([index, bytes_per_second]).encode() + b"\n")


@asynccontextmanager
async def open_relay(name: str, size: int, round_trip: float, loss: float) -> AsyncIterator[Relay]:
    """Create hosts, and remove them on exit. `loss` applies to each direction."""
    namespaces = [f"{name}-{index}" for index in range(size)]
    async with AsyncExitStack() as stack:
        devices = [await _add_host(namespace, index, stack) for index, namespace in enumerate(namespaces)]
        command = [sys.executable, "-m", __name__, *map(str, (round_trip, loss, *devices))]
        process = await trio.lowlevel.open_process(
            command, stdin=subprocess.PIPE, pass_fds=devices, cwd=ROOT, start_new_session=True
        )
        try:
            yield Relay(namespaces, process)
        finally:
            assert process.stdin is not None
            with trio.CancelScope(shield=True):
                await process.stdin.aclose()
                await process.wait()


async def _add_host(namespace: str, index: int, stack: AsyncExitStack) -> int:
    """Create a namespace, and return the descriptor of its device."""
    from fcntl import ioctl  # noqa: PLC0415 - Windows lacks it

    with trio.CancelScope(shield=True):
        await trio.run_process(["ip", "netns", "add", namespace])
        stack.callback(subprocess.run, ["ip", "netns", "delete", namespace], check=False)
    device = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
    stack.callback(os.close, device)
    created = ioctl(device, TUNSETIFF, struct.pack("16sH22x", b"ggtun%d", IFF_TUN | IFF_NO_PI))
    link = created[:16].rstrip(b"\0").decode()
    await trio.run_process(["ip", "link", "set", link, "netns", namespace, "name", "eth0"])
    commands = f"""link set eth0 addrgenmode none txqueuelen 10000
        address add {ip_of(index)}/24 dev eth0
        link set eth0 up
        link set lo up
    """
    await trio.run_process(["ip", "-n", namespace, "-batch", "-"], stdin=commands.rstrip(" ").encode())
    return device


class _Carrier:
    """The child process. It ends with its input."""

    def __init__(self, round_trip: float, loss: float, devices: list[int]) -> None:
        self._delay, self._loss, self._devices = round_trip / 2, loss, devices
        self._hosts = {socket.inet_aton(ip_of(index)): index for index in range(len(devices))}
        self._rates, self._idle_at = [inf] * len(devices), [0.0] * len(devices)
        self._in_flight: list[tuple[float, int, int, bytes]] = []
        self._numbers = count()

    def run(self) -> None:
        senders, in_flight = {device: index for index, device in enumerate(self._devices)}, self._in_flight
        while True:
            wait = max(0.0, in_flight[0][0] - time.monotonic()) if in_flight else None
            for ready in select.select([0, *senders], [], [], wait)[0]:
                if ready:
                    self._send(senders[ready], os.read(ready, 65_536))
                elif lines := os.read(0, 65_536).splitlines():
                    for index, rate in map(json.loads, lines):
                        self._rates[index] = rate
                else:
                    return
            while in_flight and in_flight[0][0] <= time.monotonic():
                _, _, target, packet = heappop(in_flight)
                with suppress(OSError):  # its queue is full
                    os.write(self._devices[target], packet)

    def _send(self, source: int, packet: bytes) -> None:
        target, rate, now = self._hosts.get(packet[16:20]), self._rates[source], time.monotonic()
        if packet[0] >> 4 != 4 or target is None or not (rate and self._rates[target]):
            return
        begins_at = max(now, self._idle_at[source])
        if rate < inf and (begins_at - now) * rate + len(packet) > QUEUE_BYTES:
            return
        self._idle_at[source] = begins_at + len(packet) / rate
        if random.random() >= self._loss:
            arrives_at = self._idle_at[source] + self._delay * random.uniform(1 - JITTER, 1 + JITTER)
            heappush(self._in_flight, (arrives_at, next(self._numbers), target, packet))


if __name__ == "__main__":
    _Carrier(float(sys.argv[1]), float(sys.argv[2]), list(map(int, sys.argv[3:]))).run()
