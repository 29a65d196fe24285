"""Result types, which `report.py` renders as a table or JSON.

An unavailable measurement is `None`, never 0. `sound` is false if a check failed, for example because a
callback was missed.
"""

from dataclasses import dataclass, field

from sims.measures.quantile import quantile
from sims.processes.ledger import Change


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
    """An attack that cannot run here, and why."""

    reason: str
    sound: bool = True


Figure = AttackResult | Churn | Skipped
