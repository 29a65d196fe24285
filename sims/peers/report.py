"""Summarises the samples of a run as a table or as JSON, with ratios between the systems."""

from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass, replace
from math import inf, isfinite
from statistics import fmean, median
from typing import Any

from gossipgroups.formatting.tables import Cell, shown
from sims.peers.phases import Options, Samples
from sims.peers.systems import SUBJECT, System
from sims.tables import Table


@dataclass(frozen=True, slots=True)
class Metric:
    """A row of the table. Lower values are better."""

    name: str
    """The key in JSON."""
    label: str
    """`{count}` stands for the number of samples."""
    samples: str
    """The key in `Samples`."""
    summarise: Callable[[list[float]], float]
    scale: float = 1.0
    """Converts samples to the label's unit."""
    has_ratio: bool = True


METRICS = (
    Metric("round_trip_ms", "measured round trip, ms", "round_trip", fmean, 1e3, has_ratio=False),
    Metric("join_ms", "join, median of {count}, ms", "join", median, 1e3),
    Metric("join_running_ms", "join of a running node, median of {count}, ms", "join_running", median, 1e3),
    Metric("exec_call_ms", "exec to the join's return, median of {count}, ms", "exec_call", median, 1e3),
    Metric("exec_ms", "exec to the last callback, median of {count}, ms", "exec", median, 1e3),
    Metric("fork_call_ms", "fork to the join's return, median of {count}, ms", "fork_call", median, 1e3),
    Metric("fork_ms", "fork to the last callback, median of {count}, ms", "fork", median, 1e3),
    Metric("leave_ms", "graceful stop, median of {count}, ms", "leave", median, 1e3),
    Metric("kill_ms", "killed process, median of {count}, ms", "kill", median, 1e3),
    Metric("lost_ms", "lost machine, median of {count}, ms", "lost", median, 1e3),
    Metric("broadcast_ms", "broadcast, median of {count}, ms", "broadcast", median, 1e3),
    Metric("query_ms", "query after a kill, median of {count}, ms", "query", median, 1e3),
    Metric(
        "holds_with_false_leave", "GIL holds with a false leave, of {count}", "holds", sum, has_ratio=False
    ),
    Metric(
        "evictions",
        "evictions of a congested member, in {count} upload(s)",
        "congested",
        sum,
        has_ratio=False,
    ),
    Metric("idle_cpu_ms", "idle CPU time, ms/s", "idle_cpu", fmean, 1e3),
    Metric("idle_bytes", "idle traffic, bytes/s", "idle_bytes", fmean),
    Metric("rss_mib", "memory, RSS, MiB", "rss", fmean),
    Metric("pss_mib", "memory, PSS, MiB", "pss", fmean),
)


@dataclass(frozen=True, slots=True)
class Goal:
    """An upper bound on the median of our samples, as a multiple of another median of the same run."""

    description: str
    samples: str
    factor: float
    baseline: tuple[str, str]
    """The key in `Samples` and the system."""


RATIOS = "A ratio below 1 means that gossipgroups is worse. None is given where the ranges overlap."
RATIOS_OF_RUNS = "A ratio below 1 means that gossipgroups is worse. Its brackets have the range of {} runs."
GOALS = (
    Goal("a broadcast is at least 20 times faster than Serf's", "broadcast", 1 / 20, ("broadcast", "serf")),
    Goal("a query after a kill takes at most twice the kill latency", "query", 2, ("kill", SUBJECT)),
)


@dataclass(frozen=True, slots=True)
class Report:
    """The results of one run."""

    systems: list[System]
    skipped: dict[str, str]
    """The reason for each omitted peer or measurement."""
    options: Options
    samples: Samples
    load: tuple[float, float]
    """The load average before and after the run."""
    runs: Sequence[Samples] = ()
    """The samples of each repetition, which `samples` pools."""

    def table(self) -> Table:
        """Return one row per metric, with a column for each system and for each peer's ratio."""
        peers = [system.name for system in self.systems if system.name != SUBJECT]
        rows: list[tuple[Cell, ...]] = []
        for metric in self._metrics():
            label = metric.label.format(count=len(self.samples[metric.samples][SUBJECT]))
            cells = [self._cell(metric, system.name) for system in self.systems]
            rows.append((label, *cells, *(self._ratio_cell(metric, peer) for peer in peers)))
        columns = (
            "metric",
            *(system.name for system in self.systems),
            *(f"{peer} ÷ ours" for peer in peers),
        )
        network = "in network namespaces" if self.options.isolated else "on loopback"
        if self.options.links.has_relay:
            network += f", {1e3 * self.options.round_trip:g} ms apart with {self.options.loss:.0%} loss"
        versions = ", ".join(f"{system.name} {system.version}" for system in self.systems)
        title = f"{versions}: {self.options.nodes} processes each, with keys, {network}"
        return Table(title, columns, tuple(rows), " ".join(self._notes(bool(peers))))

    def as_object(self) -> dict[str, Any]:
        """Return everything as JSON values. A change that some node missed is `None`."""
        return {
            "versions": {system.name: system.version for system in self.systems},
            "skipped": self.skipped,
            "options": asdict(self.options),
            "load": dict(zip(("before", "after"), self.load, strict=True)),
            "goals": {goal.samples: is_met for goal, is_met in self._goals().items()},
            "metrics": {
                metric.name: {
                    "values": {name: _finite(value) for name, value in self._values(metric).items()},
                    "ratios": self._ratios(metric),
                    "ratios_of_runs": self._ratios_of_runs(metric),
                    "samples": {
                        name: [_finite(metric.scale * sample) for sample in samples]
                        for name, samples in self.samples[metric.samples].items()
                    },
                }
                for metric in self._metrics()
            },
        }

    def _metrics(self) -> list[Metric]:
        return [metric for metric in METRICS if metric.samples in self.samples]

    def _values(self, metric: Metric) -> dict[str, float]:
        """Return the value of each system that has the measured feature."""
        samples = self.samples[metric.samples]
        names = [system.name for system in self.systems if system.name in samples]
        return {name: metric.scale * metric.summarise(samples[name]) for name in names}

    def _cell(self, metric: Metric, name: str) -> Cell:
        """Return a system's value, and after a median also the range of its samples."""
        value = self._values(metric).get(name)
        if value is None or value == inf or metric.summarise is not median:
            return "missed" if value == inf else value
        samples = [metric.scale * sample for sample in self.samples[metric.samples][name]]
        highest = "missed" if inf in samples else shown(max(samples))
        return f"{shown(value)} ({shown(min(samples))} to {highest})"

    def _ratio_cell(self, metric: Metric, peer: str) -> Cell:
        """Return a peer's ratio. With several runs, the range of their ratios shows whether it is chance."""
        ratio = self._ratios(metric).get(peer)
        if len(self.runs) < 2:
            return None if peer in self._overlapping(metric) else ratio
        each = [ratios.get(peer) for ratios in self._ratios_of_runs(metric)]
        known = [one for one in each if one is not None]
        if ratio is None or len(known) < len(each):
            return ratio
        return f"{shown(ratio)} ({shown(min(known))} to {shown(max(known))})"

    def _overlapping(self, metric: Metric) -> set[str]:
        """Return the systems whose range overlaps ours, so that a ratio of medians could be chance."""
        samples = self.samples[metric.samples] if metric.summarise is median else {}
        return {
            name
            for name, theirs in samples.items()
            if min(theirs) <= max(samples[SUBJECT]) and min(samples[SUBJECT]) <= max(theirs)
        }

    def _goals(self) -> dict[Goal, bool]:
        """Return whether each goal is met, omitting those whose samples or baseline are missing."""
        if self.options.round_trip or self.options.loss:
            return {}  # the goals are for a local network
        medians = {
            (key, name): median(samples)
            for key, by_system in self.samples.items()
            for name, samples in by_system.items()
        }
        return {
            goal: medians[goal.samples, SUBJECT] <= goal.factor * medians[goal.baseline]
            for goal in GOALS
            if (goal.samples, SUBJECT) in medians and medians.get(goal.baseline, inf) < inf
        }

    def _ratios(self, metric: Metric) -> dict[str, float | None]:
        values = self._values(metric)
        ours = values.pop(SUBJECT)
        has_ratio = metric.has_ratio and 0 < ours < inf
        return {peer: _finite(value / ours) if has_ratio else None for peer, value in values.items()}

    def _ratios_of_runs(self, metric: Metric) -> list[dict[str, float | None]]:
        return [replace(self, samples=run)._ratios(metric) for run in self.runs]

    def _notes(self, has_peers: bool) -> list[str]:
        notes = [RATIOS if len(self.runs) < 2 else RATIOS_OF_RUNS.format(len(self.runs))] if has_peers else []
        notes += [
            f"Goal {'met' if is_met else 'missed'}: {goal.description}."
            for goal, is_met in self._goals().items()
        ]
        notes += [
            f"{name} missed {samples.count(inf)} of {len(samples)} changes ({key}) at a limit of "
            f"{self.options.limit:g} s."
            for key, by_system in self.samples.items()
            for name, samples in by_system.items()
            if inf in samples
        ]
        notes += [f"Skipped {what}: {reason}." for what, reason in self.skipped.items()]
        return [*notes, f"Load average: {shown(self.load[0])} before, {shown(self.load[1])} after."]


def pool(runs: Sequence[Samples]) -> Samples:
    """Combine the samples of several runs."""
    return {
        key: {name: [sample for run in runs for sample in run[key][name]] for name in by_system}
        for key, by_system in runs[0].items()
    }


def _finite(value: float) -> float | None:
    return value if isfinite(value) else None
