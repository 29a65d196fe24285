"""Checks what must hold until a run's first fault. Neither distance nor a thin link is a fault.

- **start**: a completed start has every member that all running nodes had from its beginning to its end.
- **deadline**: no report waits for the convergence deadline, unless a link is thin.
"""

from collections import Counter
from collections.abc import Sequence
from math import inf

from gossipgroups.events import Event
from gossipgroups.protocol.convergence.operations import Outcome
from gossipgroups.protocol.registers import MembershipRegister
from gossipgroups.testing import Constant, Line
from sims.engine import Process, Simulation, Watcher
from sims.invariants.broken import Broken

MAX_LATENCY = 0.1
"""Seconds of one-way latency, up to which the schedules' timeouts suffice."""
MIN_BANDWIDTH = 16_000
"""Bytes a second, at which a full datagram still takes less than a probe's timeout."""


def _is_sound(line: Line) -> bool:
    is_near = line.latency == Line().latency or (
        isinstance(line.latency, Constant) and line.latency.seconds <= MAX_LATENCY
    )
    plain = Line(latency=line.latency, bandwidth=line.bandwidth, queue=line.queue)
    return is_near and line == plain and line.bandwidth >= MIN_BANDWIDTH and line.queue >= 64_000


class FaultlessCheck(Watcher):
    """Ends its checks at the first action other than a start, an operation or a change to a sound link."""

    def __init__(self, tally: Counter[str]) -> None:
        self._tally = tally
        self._has_fault = self._has_special_link = False
        self._starting: dict[Process, set[MembershipRegister]] = {}
        self._simulation: Simulation

    def began(self, simulation: Simulation) -> None:
        self._simulation = simulation

    def resume(self) -> None:
        """Check again, because the cluster has fully recovered from the faults so far."""
        self._has_fault = False

    def did(self, what: str, process: Process | None, detail: str = "") -> None:
        if what == "start" and process is not None and not self._has_fault:
            self._starting[process] = self._common_members(process)
        self._has_fault |= not what.startswith(("start", "submit", "ask", "latency", "condition"))

    def called(self, process: Process, events: Sequence[Event], outcomes: Sequence[Outcome]) -> None:
        if self._has_fault:
            return
        medium, node = self._simulation.medium, process.node
        links = (*medium.egress.values(), *medium.ingress.values())
        self._has_special_link |= bool(links)
        if medium.line.bandwidth < inf or not all(map(_is_sound, (medium.line, *links))):
            self._has_fault = True
        elif node.stats.convergence.late and not self._has_special_link:
            raise Broken("deadline", f"{process.name} reported a change at its deadline, without any fault")
        elif process in self._starting and node.has_state:
            stable = self._starting.pop(process) & self._common_members(process)
            self._tally["start checked"] += bool(stable)
            if lacking := stable - _members_of(process):
                raise Broken(
                    "start", f"{process.name} started without {len(lacking)} of {len(stable)} members"
                )

    def _common_members(self, new: Process) -> set[MembershipRegister]:
        others = [_members_of(other) for other in self._simulation.processes.values() if other is not new]
        return set.intersection(*others) if others else set()


def _members_of(process: Process) -> set[MembershipRegister]:
    state = process.node.state
    return {record for group in state.replica.groups for record in state.views[group].values()}
