"""Benchmark result types, which `report.py` renders as a table or JSON.

An unavailable measurement is `None`, never 0. `sound` is false if a check failed, for example because a
callback was missed.
"""

from __future__ import annotations

import statistics
from collections.abc import Sequence
from dataclasses import dataclass, field

from sims.measures.quantile import quantile
from sims.processes.ledger import Change, Record


@dataclass(frozen=True, slots=True)
class Start:
    """Seconds from a simultaneous start until every node sees all others; `None` if a run timed out."""

    runs: list[float | None]
    cpu: list[float]
    """CPU seconds per run, summed over all workers."""
    sound: bool
    median: float | None

    @classmethod
    def of(cls, runs: Sequence[float | None], cpu: Sequence[float]) -> Start:
        """Summarise the durations and CPU times of several runs."""
        reached = [seconds for seconds in runs if seconds is not None]
        sound = len(reached) == len(runs)
        return cls(list(runs), list(cpu), sound, statistics.median(reached) if sound else None)


@dataclass(slots=True)
class Rounds:
    """Seconds until the last callback, over repeated changes of one kind."""

    count: int = 0
    p50: float | None = None
    p99: float | None = None
    max: float | None = None
    missed: int = 0
    unconverged: int = 0
    seconds: list[float] = field(default_factory=list)

    def add(self, change: Change, since: float) -> None:
        """Record a round that completed or timed out."""
        self.count += 1
        self.missed += len(change.pending)
        self.unconverged += change.unconverged
        if change.last is not None:
            self.seconds.append(change.last - since)
        self.p50, self.p99, self.max = (quantile(self.seconds, fraction) for fraction in (0.5, 0.99, 1))

    @property
    def sound(self) -> bool:
        """Whether every expected callback arrived."""
        return self.missed == 0


@dataclass(frozen=True, slots=True)
class Idle:
    """Idle cost per node per second: CPU, datagrams sent, and bytes including IP and UDP headers."""

    seconds: float
    cpu_ms: float
    datagrams: float
    bytes: float
    stalls: int
    refutations: int
    sound: bool = True


@dataclass(frozen=True, slots=True)
class Memory:
    """KiB per node: growth of a shared process, or total size of a dedicated one; `None` if unknown."""

    rss: float | None
    pss: float | None
    sound: bool = True


@dataclass(frozen=True, slots=True)
class Strays:
    """Unexpected callbacks and accusations against healthy nodes, across all phases."""

    unexpected: list[Record]
    suspected: int
    failed: int

    @property
    def sound(self) -> bool:
        """Whether there were no duplicate or spurious callbacks."""
        return not self.unexpected


@dataclass(frozen=True, slots=True)
class Blocked:
    """The effect of a blocked event loop, as observed by the other four nodes."""

    seconds: float
    suspicions: int
    failures: int
    leaves: int
    change_meanwhile: float | None
    """Seconds until the last peer reported a join made while the loop was blocked."""
    told_after: float | None
    """Seconds from unblocking until the blocked application received that join."""
    sound: bool


@dataclass(frozen=True, slots=True)
class Stopped:
    """Events at each peer about a process that was suspended and resumed."""

    seconds: float
    leaves: list[int]
    joins: list[int]
    left_after: float | None
    """Seconds from SIGSTOP until the last peer reported the leave."""
    back_after: float | None
    """Seconds from SIGCONT until the last peer reported the join."""
    false_leaves: int
    """Spurious leaves reported by the suspended process."""
    sound: bool


@dataclass(frozen=True, slots=True)
class Split:
    """Results of a healed 3 + 2 partition. Times are `None` on timeout."""

    seconds: float
    seeds: int
    parted_after: float | None
    """Seconds from the partition until every node reported the other side as failed."""
    views_after: float | None
    """Seconds from healing until every node saw all nodes as live."""
    groups_after: float | None
    """Seconds from healing until the last rejoin callback."""
    missed: int
    unexpected: list[Record]
    sound: bool


@dataclass(frozen=True, slots=True)
class Flood:
    """Cluster behaviour while one node is flooded. Memory is in KiB."""

    seconds: float
    sent: int
    refused: int
    join: Rounds
    leave: Rounds
    suspicions: int
    failures: int
    memory_before: float | None
    memory_after: float | None
    sound: bool


@dataclass(frozen=True, slots=True)
class Rotation:
    """Timings and side effects of a three-step key rotation."""

    nodes: int
    seconds: list[float | None]
    """Per step, the time from the first write until all nodes saw it complete; `None` on timeout."""
    callbacks: int
    suspicions: int
    failures: int
    refused: int
    """Datagrams rejected by any node during the rotation."""
    known_before: int
    """Nodes that recognised the old key before the rotation."""
    unknown_after: int
    """Nodes that rejected the old key as unknown after the rotation."""

    @property
    def sound(self) -> bool:
        """Whether every node replaced the key without disruption."""
        noticed = self.callbacks or self.suspicions or self.failures or self.refused
        everywhere = self.known_before == self.unknown_after == self.nodes
        return not noticed and everywhere and None not in self.seconds


@dataclass(frozen=True, slots=True)
class AttackResult:
    """The result of one attack. Byte counts exclude IP and UDP headers."""

    sent: int
    sent_bytes: int
    returned: int
    """Replies received at the attacker's own or spoofed addresses."""
    returned_bytes: int
    refused: dict[str, int]
    """Rejected datagrams by reason, summed over all nodes."""
    broken: list[str]
    """Descriptions of the violated limits."""
    late: int = 0
    """Accepted replays of datagrams whose originals were rejected."""

    @property
    def sound(self) -> bool:
        """Whether no limit was violated."""
        return not self.broken


@dataclass(frozen=True, slots=True)
class Churn:
    """Membership latency and false positives before or during the attacks."""

    join: Rounds
    leave: Rounds
    kill: Rounds
    suspicions: int
    failures: int
    growth: int | None
    """Largest memory growth of any process, in KiB."""
    broken: list[str]

    @property
    def sound(self) -> bool:
        """Whether no limit was violated."""
        return not self.broken


@dataclass(frozen=True, slots=True)
class Skipped:
    """A phase that cannot run here, and why."""

    reason: str
    sound: bool = True


Figure = (
    Start
    | Rounds
    | Idle
    | Memory
    | Strays
    | Blocked
    | Stopped
    | Split
    | Flood
    | Rotation
    | AttackResult
    | Churn
    | Skipped
)
