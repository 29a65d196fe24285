"""Reads a process's resource usage from the kernel, in the same way for every system."""

import ctypes
import os
import time
from pathlib import Path


def cpu_seconds(pid: int) -> float:
    """Return the CPU time of all threads. `/proc/PID/stat` would round it to 10 ms."""
    clock = ctypes.c_int()
    if error := ctypes.CDLL(None).clock_getcpuclockid(pid, ctypes.byref(clock)):
        raise OSError(error, f"cannot read the CPU time of process {pid}: {os.strerror(error)}")
    return time.clock_gettime(clock.value)


def sent_bytes(pid: int) -> int:
    """Return the bytes that the process's network namespace has sent on `eth0`, with all headers."""
    return int(_fields(f"/proc/{pid}/net/dev", "eth0")[8])


def memory_mib(pid: int, kind: str) -> float:
    """Return the process's "Rss" or "Pss"."""
    return int(_fields(f"/proc/{pid}/smaps_rollup", kind)[0]) / 1024


def thread_count(pid: int) -> int:
    """Return the number of the process's threads."""
    return int(_fields(f"/proc/{pid}/status", "Threads")[0])


def _fields(path: str, key: str) -> list[str]:
    for line in Path(path).read_text().splitlines():
        label, _, fields = line.partition(":")
        if label.strip() == key:
            return fields.split()
    raise OSError(f"{path} has no line for {key}")
