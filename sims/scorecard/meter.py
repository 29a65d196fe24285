"""Collects what applications observe during one situation, and reduces it to figures."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from math import ceil
from statistics import fmean, median

from gossipgroups import MemberCapabilitiesUpdated, MemberJoinedGroup, MemberLeftGroup

MemberEvent = MemberJoinedGroup | MemberLeftGroup | MemberCapabilitiesUpdated


@dataclass
class Meter:
    """The observations of one situation. Times are in virtual seconds."""

    began: float = 0.0
    requested: dict[tuple[type[MemberEvent], str, str], float] = field(default_factory=dict)
    """When each change was requested, by event type, group and member."""
    returns: list[float] = field(default_factory=list)
    callbacks: list[float] = field(default_factory=list)
    converged: list[bool] = field(default_factory=list)
    failed: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    errors: list[str] = field(default_factory=list)
    gaps: list[float] = field(default_factory=list)
    """The times for which a shard had no run."""
    doubled: float = 0.0
    datagrams: int = 0
    sent_bytes: int = 0
    counts_traffic: bool = True
    _counted_until: dict[int, float] = field(default_factory=dict)

    def record_event(self, event: MemberEvent, opened: float, now: float) -> None:
        """Record an event at a node, which could not have seen it before it `opened`."""
        self.converged.append(event.converged)
        requested = self.requested.get((type(event), event.group_id, event.member_id))
        if requested is not None:
            self.callbacks.append(now - max(requested, opened))

    def record_runs(self, shard: int, runs: int, now: float) -> None:
        """Record that a shard has had this many runs since its last record."""
        seconds = now - self._counted_until.get(shard, self.began)
        self._counted_until[shard] = now
        if runs == 0 and seconds > 0:
            self.gaps.append(seconds)
        elif runs > 1:
            self.doubled = max(self.doubled, seconds)

    def figures(self) -> Mapping[str, float]:
        figures = {
            **_describe_times("return", self.returns),
            **_describe_times("callback", self.callbacks),
            "converged": fmean(self.converged or [True]),
            "failed": len(self.failed),
            "warnings": len(self.warnings),
            "errors": len(self.errors),
            **_describe_times("idle", self.gaps),
            "doubled": self.doubled,
        }
        if self.counts_traffic:
            figures |= {"datagrams": self.datagrams, "bytes": self.sent_bytes}
        return {name: round(value, 4) for name, value in figures.items()}


def _describe_times(latency: str, times: Sequence[float]) -> dict[str, float]:
    ordered = sorted(times) or [0.0]
    return {
        latency: ordered[-1],
        f"{latency}_median": median(ordered),
        f"{latency}_p90": ordered[ceil(0.9 * len(ordered)) - 1],
    }
