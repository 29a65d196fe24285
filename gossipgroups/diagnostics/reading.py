"""Reads what a check needs to know of this machine: settings of its kernel, and its clocks."""

from __future__ import annotations

import socket
import sys
import time
from contextlib import suppress
from pathlib import Path

import trio

from gossipgroups.diagnostics.machine import Machine
from gossipgroups.transport.udp.interface import RECEIVE_BUFFER

ICMP = "/proc/sys/net/ipv4/icmp_"
PAUSE = 0.02
"""Seconds between two looks at the clocks."""


class Clocks:
    """Compares the clocks of this machine while `watch` runs."""

    def __init__(self) -> None:
        self.jumped: float = 0.0
        self.paused: float = 0.0
        self._offset = time.time() - time.monotonic()

    async def watch(self) -> None:
        """Look at the clocks until cancelled."""
        while True:
            before = time.monotonic()
            await trio.sleep(PAUSE)
            self.paused = max(self.paused, time.monotonic() - before - PAUSE)
            self.jumped = time.time() - time.monotonic() - self._offset


def read_machine(clocks: Clocks) -> Machine:
    """Return what this machine is like."""
    return Machine(
        buffer=_receive_buffer(),
        wanted_buffer=RECEIVE_BUFFER,
        overflows=_overflows(),
        icmp_milliseconds=_number(f"{ICMP}ratelimit"),
        icmp_mask=_number(f"{ICMP}ratemask"),
        icmp_a_second=_number(f"{ICMP}msgs_per_sec"),
        jumped=clocks.jumped,
        paused=clocks.paused,
        slept=_slept(),
    )


def _receive_buffer() -> int:
    """Return how much the system gives a socket that asks for as much as a node does."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        with suppress(OSError):
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, RECEIVE_BUFFER)
        size = sock.getsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF)
    return size // 2 if sys.platform == "linux" else size  # Linux doubles it, for its own needs


def _number(path: str) -> int | None:
    with suppress(OSError, ValueError):
        return int(Path(path).read_text("ascii"))
    return None


def _overflows() -> int | None:
    """Return `RcvbufErrors` of UDP, which `nstat` shows too."""
    with suppress(OSError, ValueError):
        lines = [line.split() for line in Path("/proc/net/snmp").read_text("ascii").splitlines()]
        names, values = (line for line in lines if line[0] == "Udp:")
        return int(values[names.index("RcvbufErrors")])
    return None


def _slept() -> float:
    """Return for how long the machine was suspended. Only Linux has a clock that counts that time."""
    if sys.platform != "linux":
        return 0.0
    return time.clock_gettime(time.CLOCK_BOOTTIME) - time.clock_gettime(time.CLOCK_MONOTONIC)
