"""Counters of one node: what it has received and sent, and what it has dropped and why."""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter
from dataclasses import dataclass, field

from gossipgroups.protocol.ids import Address

CONVERGENCE_BOUNDS = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)
"""Upper bounds in seconds of the classes in which times to converge are counted."""

DROP_REASONS = (
    *("size", "version", "cluster or checksum", "sealed", "not sealed", "unknown key", "forged"),
    *("any cluster", "flood", "sender", "own datagram", "for another", "unproved", "elsewhere", "replayed"),
    *("encoding", "not canonical", "shape", "section", "integer", "bytes", "length", "list", "fields"),
    *("scope", "ages", "register address", "register capabilities", "register counter", "register encoding"),
    *("register keys", "register name", "register node id", "register not canonical", "register protocols"),
    *("register shape", "register status"),
)
"""All possible keys of `Stats.refused`."""
DISBELIEF_REASONS = ("unquoted", "too many")
"""All possible keys of `Stats.disbelieved`."""
LIMIT_NAMES = ("nodes", "groups", "members", "presences")
"""All possible keys of `Stats.over_limit`."""


@dataclass(slots=True)
class ConvergenceTimes:
    """How long changes took from when this node saw them until it reported them."""

    counts: list[int] = field(default_factory=lambda: [0] * (len(CONVERGENCE_BOUNDS) + 1))
    """Changes in each class. The last one has those that took longer than any bound, or had not converged."""
    late: int = 0
    """Changes that were reported because `Config.convergence_deadline` had passed."""
    seconds: float = 0.0
    """All these times together."""

    def add(self, seconds: float, converged: bool) -> None:
        """Count a change that was reported."""
        self.counts[bisect_left(CONVERGENCE_BOUNDS, seconds) if converged else -1] += 1
        self.late += not converged
        self.seconds += seconds


@dataclass(slots=True)
class Stats:
    """Running totals since the start of the node."""

    received: int = 0
    received_bytes: int = 0
    sent: int = 0
    sent_bytes: int = 0
    unsent: int = 0
    """Datagrams, counted in `sent`, that the system did not take: a full buffer, or no route."""
    refused: Counter[str] = field(default_factory=Counter)
    """Datagrams dropped unprocessed, by reason."""
    refused_last: dict[str, tuple[Address, float]] = field(default_factory=dict)
    """For each of these reasons, where the last such datagram came from, and when on the node's clock."""
    disbelieved: Counter[str] = field(default_factory=Counter)
    """Reports of closed ports that were not believed, by reason: `unquoted` (the report quotes no datagram
    that this node has sent there lately), `too many`."""
    over_limit: Counter[str] = field(default_factory=Counter)
    """Registers that were refused or evicted because a limit was reached, by the limit: nodes, groups,
    members (of one group), presences."""
    stalls: int = 0
    """Wake-ups that came too late by more than `Config.stall_tolerance`."""
    refutations: int = 0
    """How often this node has refuted that it is suspect or dead."""
    suspicions: int = 0
    """How often another node became suspect here."""
    is_reachable: bool = True
    """Whether others reach this node at the address that it tells them, as far as it knows."""
    convergence: ConvergenceTimes = field(default_factory=ConvergenceTimes)
