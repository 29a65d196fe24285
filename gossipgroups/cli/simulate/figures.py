"""The figures of one side in one phase. They can be pooled over any number of runs in bounded memory."""

from collections import Counter
from dataclasses import dataclass, field
from itertools import accumulate
from math import inf
from typing import Any


@dataclass(slots=True)
class Delays:
    """A histogram of durations in seconds, rounded to three significant digits."""

    counts: Counter[float] = field(default_factory=Counter)

    def add(self, seconds: float) -> None:
        """Count one duration, which may be infinite."""
        self.counts[float(f"{seconds:.3g}")] += 1

    @property
    def median(self) -> float | None:
        """The nearest-rank median, or `None` without samples."""
        ordered, half = sorted(self.counts), self.counts.total() / 2
        ranks = accumulate(self.counts[seconds] for seconds in ordered)
        return next((seconds for seconds, rank in zip(ordered, ranks, strict=True) if rank >= half), None)

    @property
    def longest(self) -> float | None:
        """The maximum, or `None` without samples."""
        return max(self.counts, default=None)

    def json(self) -> dict[str, Any]:
        """Return the count, median and maximum. JSON has no infinity, so that becomes null."""
        quantiles = {"p50": self.median, "max": self.longest}
        return {"count": self.counts.total()} | {
            name: None if seconds == inf else seconds for name, seconds in quantiles.items()
        }


@dataclass(slots=True)
class Figures:
    """What the applications on one side saw, and the traffic that their nodes sent."""

    runs: int = 1
    nodes: int = 0
    leaves: Delays = field(default_factory=Delays)
    joins: Delays = field(default_factory=Delays)
    recoveries: Delays = field(default_factory=Delays)
    """One per run. Infinite if a view was still wrong at the end of the run."""
    callbacks: int = 0
    unconverged: int = 0
    false_leaves: int = 0
    """Leaves that no fault explains."""
    late_leaves: int = 0
    """Leaves that a fault caused, but that arrived after its end. They are included in `leaves`."""
    evicted: set[int] = field(default_factory=set)
    """The slots whose member was dropped although its process had not exited."""
    evicted_in_seeds: set[int] = field(default_factory=set)
    node_seconds: float = 0.0
    datagrams: int = 0
    sent_bytes: int = 0
    peak_bytes: int = 0
    """The most that any node sent in one second."""

    def pool(self, other: Figures) -> None:
        """Add the figures of another run."""
        self.runs += other.runs
        self.nodes = max(self.nodes, other.nodes)
        self.leaves.counts += other.leaves.counts
        self.joins.counts += other.joins.counts
        self.recoveries.counts += other.recoveries.counts
        self.callbacks += other.callbacks
        self.unconverged += other.unconverged
        self.false_leaves += other.false_leaves
        self.late_leaves += other.late_leaves
        self.evicted |= other.evicted
        self.evicted_in_seeds |= other.evicted_in_seeds
        self.node_seconds += other.node_seconds
        self.datagrams += other.datagrams
        self.sent_bytes += other.sent_bytes
        self.peak_bytes = max(self.peak_bytes, other.peak_bytes)

    @property
    def leave_callbacks(self) -> int:
        """The number of leaves, including late and false ones."""
        return self.leaves.counts.total() + self.false_leaves

    def rate(self, total: int) -> float | None:
        """Return a total per node and second."""
        return total / self.node_seconds if self.node_seconds else None

    def json(self) -> dict[str, Any]:
        """Return the figures as a JSON object."""
        return {
            "nodes": self.nodes,
            "leave_seconds": self.leaves.json(),
            "join_seconds": self.joins.json(),
            "callbacks": self.callbacks,
            "unconverged_fraction": self.unconverged / self.callbacks if self.callbacks else None,
            "false_leaves": self.false_leaves,
            "late_leaves": self.late_leaves,
            "recovery_seconds": self.recoveries.json(),
            "unrecovered_runs": self.recoveries.counts[inf],
            "datagrams_per_node_second": self.rate(self.datagrams),
            "bytes_per_node_second": self.rate(self.sent_bytes),
            "peak_bytes_per_second": self.peak_bytes,
        }
