"""A validated scenario: the cluster, its network, and faults with their nodes and times resolved.

Times are seconds since the end of the warm-up, so the cluster starts at a negative time. Nodes are numbered
slots, assigned to zones round-robin.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from math import ceil, inf
from typing import Literal, NamedTuple

from gossipgroups.config import Config
from gossipgroups.jobs.rules.job import Job
from gossipgroups.testing.latency import Uniform

GROUP = "workers"
"""The group that every application joins and watches."""

Kind = Literal["kill", "power_off", "stop", "absent", "pause", "busy", "cut", "lossy"]
DOWN: tuple[Kind, ...] = ("kill", "power_off", "stop", "absent")
"""Outages without a running process. `absent` is the time before a node's first start."""
SUSPENDED: tuple[Kind, ...] = ("pause", "busy")
"""Outages in which a process makes no progress. A busy one's kernel still accepts connections."""
OF_LINKS: tuple[Kind, ...] = ("cut", "lossy")
"""Outages that leave the processes alone, and can therefore overlap any other."""


@dataclass(frozen=True, slots=True)
class Outage:
    """An interval in which some nodes are unreachable, or lose packets. Either end may be infinite."""

    kind: Kind
    slots: frozenset[int]
    start: float
    end: float
    loss: float = 0.0
    """If `lossy`, the fraction of packets that every link of these nodes drops."""

    def hides(self, subject: int, observer: int) -> bool:
        """Return whether this outage is a reason for `observer` to drop `subject`."""
        if self.kind == "cut":
            return (subject in self.slots) != (observer in self.slots)
        return self.kind != "lossy" and subject in self.slots


@dataclass(frozen=True, slots=True)
class Phase:
    """A section of the summary: start-up, the steady state or one fault."""

    title: str
    start: float
    outages: tuple[Outage, ...] = ()

    @property
    def end(self) -> float:
        """The time of the phase's last action."""
        return max([self.start, *(outage.end for outage in self.outages if outage.end < inf)])

    @property
    def slots(self) -> frozenset[int]:
        """The affected nodes."""
        return frozenset().union(*(outage.slots for outage in self.outages))

    @property
    def is_fault(self) -> bool:
        """Whether it is neither the start-up nor the steady state."""
        return bool(self.outages) and self.start >= 0

    @property
    def is_lossy(self) -> bool:
        """Whether its fault is packet loss."""
        return any(outage.kind == "lossy" for outage in self.outages)


class Links(NamedTuple):
    """The conditions of all links among some nodes."""

    slots: list[int]
    latency: Uniform
    loss: float


@dataclass(frozen=True, slots=True)
class Change:
    """The start or end of an outage."""

    time: float
    is_start: bool
    outage: Outage


@dataclass(frozen=True, slots=True)
class Scenario:
    """Everything that determines a run, except its seed."""

    nodes: int
    """The initial cluster size."""
    slots: int
    """The initial nodes plus those added later."""
    zones: tuple[str, ...]
    seed_nodes: int
    latency: Uniform
    zone_latency: Uniform
    """The latency between zones."""
    loss: float
    preset: str
    config: Config
    phases: tuple[Phase, ...]
    """In order of their start."""
    duration: float
    job: Job | None = None
    """The shards that the built-in workload runs."""
    stated: frozenset[str] = frozenset()
    """The fields of `config` that the user has set, and "preset" if that was chosen."""

    @property
    def warm_up(self) -> int:
        """Whole seconds between the start of the cluster and time 0."""
        return settling_time(self.config, self.job)

    def zone_slots(self, zone: int) -> range:
        """Return the slots of a zone."""
        return range(zone, self.slots, len(self.zones))

    def links(self, lossy: Sequence[Outage]) -> Iterator[Links]:
        """Yield the conditions of every link during these outages. Later ones replace earlier ones.

        A link has the highest loss that applies to either of its ends.
        """
        losses = [
            max([self.loss, *(outage.loss for outage in lossy if slot in outage.slots)])
            for slot in range(self.slots)
        ]
        for highest in sorted(set(losses), reverse=True):
            slots = [slot for slot, loss in enumerate(losses) if loss <= highest]
            yield Links(slots, self.zone_latency, highest)
            if self.latency != self.zone_latency:
                for zone in range(len(self.zones)):
                    yield Links(
                        [slot for slot in slots if slot in self.zone_slots(zone)], self.latency, highest
                    )

    def changes(self) -> list[Change]:
        """Return all changes in time order. At equal times, outages end before others start.

        A node that passes directly from one `DOWN` outage to the next stays down, and is in neither change.
        """
        changes = [
            Change(time, is_start, outage)
            for phase in self.phases
            for outage in phase.outages
            for time, is_start in ((outage.start, True), (outage.end, False))
            if abs(time) < inf
        ]
        slots: defaultdict[tuple[float, bool], set[int]] = defaultdict(set)
        for change in changes:
            if change.outage.kind in DOWN:
                slots[change.time, change.is_start] |= change.outage.slots
        for index, change in enumerate(changes):
            if change.outage.kind in DOWN:
                changing = change.outage.slots - slots[change.time, not change.is_start]
                changes[index] = replace(change, outage=replace(change.outage, slots=changing))
        return sorted(changes, key=lambda change: (change.time, change.is_start))

    def window_ends(self) -> list[float]:
        """Return when each phase's measurement ends: at the first change after its last action."""
        times = [change.time for change in self.changes()]
        last_actions = [phase.end for phase in self.phases[1:]]
        return [0.0, *(next((time for time in times if time > last), self.duration) for last in last_actions)]


def settling_time(config: Config, job: Job | None = None) -> int:
    """Return the whole seconds that normally suffice to detect a change, report it and move the shards."""
    lease = 0.0 if job is None or job.majority is None else job.majority.lease + job.majority.cleanup
    return ceil(14 * config.probe_period + config.silent_timeout + config.convergence_deadline + lease)


def sides_of(cuts: Sequence[frozenset[int]]) -> list[list[int]]:
    """Combine overlapping cuts into a partition. The nodes behind no cut form a side that is not listed."""
    sides: dict[tuple[bool, ...], list[int]] = {}
    for slot in sorted(frozenset().union(*cuts)):
        sides.setdefault(tuple(slot in cut for cut in cuts), []).append(slot)
    return list(sides.values())


def node_name(slot: int) -> str:
    """Return the name by which users refer to a slot."""
    return f"node{slot + 1}"
