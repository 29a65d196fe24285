"""Diagnoses problems with kernel settings and clocks. Performs no I/O."""

from collections.abc import Iterator
from dataclasses import dataclass

from gossipgroups.cli.check.findings import Cause, Finding, good, note

CLOCK_TOLERANCE = 0.5
"""Clock jumps and stalls longer than this many seconds are reported."""
DEFAULT_ICMP_INTERVAL_MS = 1000
"""Linux's default minimum interval between ICMP messages to one host."""
MIN_ICMP_RATE = 50
"""ICMP messages per second below which simultaneous process crashes are detected late."""
UNREACHABLE = 1 << 3
"""The bit for ICMP "destination unreachable" messages in `icmp_ratemask`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Machine:
    """Settings and measurements of a machine. `None` means that the OS does not expose the value."""

    buffer: int
    """Receive buffer size granted by the kernel, in bytes."""
    wanted_buffer: int
    buffer_setting: str = "net.core.rmem_max"
    """The kernel's limit on that size."""
    overflows: int | None = None
    """Datagrams dropped since boot because a receive buffer was full."""
    icmp_milliseconds: int | None = None
    icmp_mask: int | None = None
    icmp_per_second: int | None = None
    jumped: float = 0.0
    """Seconds by which the wall clock jumped during the check."""
    paused: float = 0.0
    """Longest stall of this process during the check, in seconds."""
    slept: float = 0.0
    """Seconds spent suspended since boot."""


def diagnose_machine(machine: Machine) -> Iterator[Finding]:
    """Yield tuning advice. None of these findings prevents a node from working."""
    kilobytes = machine.buffer // 1024
    lost = f", and {machine.overflows} datagrams were lost to overflows" if machine.overflows else ""
    if machine.buffer < machine.wanted_buffer:
        yield note(
            Cause.BUFFER,
            f"the receive buffer is {kilobytes} KiB of the {machine.wanted_buffer // 1024} KiB "
            f"requested{lost}; raise it with 'sysctl -w {machine.buffer_setting}={machine.wanted_buffer}'",
        )
    else:
        yield good(Cause.BUFFER, f"the receive buffer is {kilobytes} KiB, as requested{lost}")
    yield from _diagnose_icmp(machine)
    if abs(machine.jumped) > CLOCK_TOLERANCE:
        yield note(
            Cause.CLOCK,
            f"the wall clock jumped by {machine.jumped:+.1f} s during the check. Nodes are "
            "unaffected, but log timestamps will be wrong: check time synchronisation",
        )
    if machine.paused > CLOCK_TOLERANCE:
        yield note(
            Cause.CLOCK,
            f"this machine stalled for {machine.paused:.1f} s during the check, so peers may suspect its "
            "nodes. Check whether it is overloaded or being paused by its hypervisor",
        )
    if machine.slept > CLOCK_TOLERANCE:
        yield note(
            Cause.CLOCK,
            f"this machine was suspended for {machine.slept:.0f} s in total since boot. During a suspend, "
            "peers declare its nodes dead; the nodes rejoin after it resumes",
        )


def _diagnose_icmp(machine: Machine) -> Iterator[Finding]:
    mask = UNREACHABLE if machine.icmp_mask is None else machine.icmp_mask
    if not mask & UNREACHABLE:
        return
    wait, rate = machine.icmp_milliseconds, machine.icmp_per_second
    if wait is not None and wait > DEFAULT_ICMP_INTERVAL_MS:
        yield note(
            Cause.ICMP,
            f"this machine sends each host an ICMP error only every {wait / 1000:g} s, which delays crash "
            f"detection; run 'sysctl -w net.ipv4.icmp_ratelimit={DEFAULT_ICMP_INTERVAL_MS}'",
        )
    if rate is not None and rate < MIN_ICMP_RATE:
        yield note(
            Cause.ICMP,
            f"this machine sends only {rate} ICMP errors per second, which delays crash detection; run "
            "'sysctl -w net.ipv4.icmp_msgs_per_sec=1000'",
        )
