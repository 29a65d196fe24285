"""Measures the time until a given set of observers reports a crashed member as having left."""

from collections.abc import Sequence
from typing import NamedTuple

from sims.engine import Process, Simulation
from sims.measures.leaves import Leaves


class Crash(NamedTuple):
    """The times at which observers reported a crash."""

    first_s: float | None
    """Seconds from the crash until the first observer reported it. `None` if none did."""
    last_s: float | None
    """Seconds until the last observer reported it. `None` if any observer missed it."""
    missed: int
    """Number of observers that missed the crash."""
    unconverged: int
    """Number of observers that reported the crash before convergence."""


def follow_crash(
    simulation: Simulation,
    victim: Process,
    witnesses: Sequence[Process],
    leaves: Leaves,
    *,
    silent: bool,
    within: float,
) -> Crash:
    """Crash a process, or its machine if `silent`, and advance time until all witnesses have reported it."""
    member, at = victim.host, simulation.now
    leaves.restart()
    simulation.crash(victim, silent=silent)
    simulation.advance_until(lambda: not leaves.missed(witnesses, member), within)
    times = leaves.times(witnesses, member)
    missed = leaves.missed(witnesses, member)
    return Crash(
        times[0] - at if times else None,
        None if missed else times[-1] - at,
        missed,
        sum((witness, member) in leaves.unconverged for witness in witnesses),
    )
