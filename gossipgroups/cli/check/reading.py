"""Reads this machine's kernel settings and clocks."""

import socket
import sys
import time
from contextlib import suppress
from pathlib import Path

import trio

from gossipgroups.cli.check.machine import Machine
from gossipgroups.transport.udp.interface import RECEIVE_BUFFER

ICMP = "/proc/sys/net/ipv4/icmp_"
SAMPLE_INTERVAL = 0.02
"""Seconds between clock samples."""


class Clocks:
    """Detects wall-clock jumps and stalls while `watch` runs."""

    def __init__(self) -> None:
        self.jumped: float = 0.0
        self.paused: float = 0.0
        self._offset = time.time() - time.monotonic()

    async def watch(self) -> None:
        """Sample the clocks until cancelled."""
        while True:
            before = time.monotonic()
            await trio.sleep(SAMPLE_INTERVAL)
            self.paused = max(self.paused, time.monotonic() - before - SAMPLE_INTERVAL)
            self.jumped = time.time() - time.monotonic() - self._offset


def read_machine(clocks: Clocks) -> Machine:
    """Collect this machine's settings and clock measurements."""
    return Machine(
        buffer=_receive_buffer(),
        wanted_buffer=RECEIVE_BUFFER,
        buffer_setting="net.core.rmem_max" if sys.platform == "linux" else "kern.ipc.maxsockbuf",
        overflows=_overflows(),
        icmp_milliseconds=_read_int(f"{ICMP}ratelimit"),
        icmp_mask=_read_int(f"{ICMP}ratemask"),
        icmp_per_second=_read_int(f"{ICMP}msgs_per_sec"),
        jumped=clocks.jumped,
        paused=clocks.paused,
        slept=_suspended_seconds(),
    )


def _receive_buffer() -> int:
    """Return the receive buffer size that the kernel would grant a node."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        with suppress(OSError):
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, RECEIVE_BUFFER)
        size = sock.getsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF)
    return size // 2 if sys.platform == "linux" else size  # Linux doubles it for bookkeeping


def _read_int(path: str) -> int | None:
    with suppress(OSError, ValueError):
        return int(Path(path).read_text("ascii"))
    return None


def _overflows() -> int | None:
    """Return the UDP `RcvbufErrors` counter, as shown by `nstat`."""
    with suppress(OSError, ValueError):
        lines = [line.split() for line in Path("/proc/net/snmp").read_text("ascii").splitlines()]
        names, values = (line for line in lines if line[0] == "Udp:")
        return int(values[names.index("RcvbufErrors")])
    return None


def _suspended_seconds() -> float:
    """Return the time spent suspended since boot, or 0 on platforms other than Linux."""
    if sys.platform != "linux":
        return 0.0
    return time.clock_gettime(time.CLOCK_BOOTTIME) - time.clock_gettime(time.CLOCK_MONOTONIC)
