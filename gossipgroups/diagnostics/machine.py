"""What follows from the settings and the clocks of a machine. Has no I/O of its own."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from gossipgroups.diagnostics.findings import Cause, Finding, good, note

JUMP = 0.5
"""Seconds by which a clock must be off to be mentioned."""
USUAL_ICMP_MILLISECONDS = 1000
"""What Linux waits between two ICMP messages to one host, if nobody has changed it."""
FEW_ICMP = 50
"""ICMP messages a second below which a crash of many processes is noticed late."""
UNREACHABLE = 1 << 3
"""The bit of the ICMP type "destination unreachable" in `icmp_ratemask`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Machine:
    """What was read of a machine. `None` stands for what its system does not say."""

    buffer: int
    """Bytes of the receive buffer that the system gives a node."""
    wanted_buffer: int
    overflows: int | None = None
    """Datagrams that were lost since the start of the machine because a buffer was full."""
    icmp_milliseconds: int | None = None
    icmp_mask: int | None = None
    icmp_a_second: int | None = None
    jumped: float = 0.0
    """Seconds by which the wall clock has jumped during the check."""
    paused: float = 0.0
    """The longest time for which this process stood still during the check."""
    slept: float = 0.0
    """Seconds for which the machine was suspended since its start."""


def judge_machine(machine: Machine) -> Iterator[Finding]:
    """Yield what should be changed. Nodes work with all of it."""
    kilobytes = machine.buffer // 1024
    lost = f", and {machine.overflows} datagrams were lost in full buffers" if machine.overflows else ""
    if machine.buffer < machine.wanted_buffer:
        yield note(
            Cause.BUFFER,
            f"the receive buffer is {kilobytes} KiB of the {machine.wanted_buffer // 1024} that a node asks "
            f"for{lost}: sysctl -w net.core.rmem_max={machine.wanted_buffer}",
        )
    else:
        yield good(Cause.BUFFER, f"the receive buffer is {kilobytes} KiB, as much as a node asks for{lost}")
    yield from _judge_icmp(machine)
    if abs(machine.jumped) > JUMP:
        yield note(
            Cause.CLOCK,
            f"the clock of this machine has jumped by {machine.jumped:+.1f} s during the check. Nodes do not "
            "mind, but the times in logs are wrong: look at its time service",
        )
    if machine.paused > JUMP:
        yield note(
            Cause.CLOCK,
            f"this machine stood still for {machine.paused:.1f} s during the check. Others suspect its nodes "
            "when it does: it is overloaded, or its host pauses it",
        )
    if machine.slept > JUMP:
        yield note(
            Cause.CLOCK,
            f"this machine was suspended for {machine.slept:.0f} s since its start. Others hold its nodes "
            "dead while it is, and take them back",
        )


def _judge_icmp(machine: Machine) -> Iterator[Finding]:
    mask = UNREACHABLE if machine.icmp_mask is None else machine.icmp_mask
    if not mask & UNREACHABLE:
        return
    wait, rate = machine.icmp_milliseconds, machine.icmp_a_second
    if wait is not None and wait > USUAL_ICMP_MILLISECONDS:
        yield note(
            Cause.ICMP,
            f"this machine reports closed ports to a host only every {wait / 1000:g} s, so others notice "
            f"killed processes late: sysctl -w net.ipv4.icmp_ratelimit={USUAL_ICMP_MILLISECONDS}",
        )
    if rate is not None and rate < FEW_ICMP:
        yield note(
            Cause.ICMP,
            f"this machine reports only {rate} closed ports a second, so others notice killed processes "
            "late: sysctl -w net.ipv4.icmp_msgs_per_sec=1000",
        )
