"""Lifeguard (Dadgar, Phillips & Currey, arXiv 1707.00788): false positives while some members stall.

All configurations run the same cases: the same members stall at the same times on the same network.
"""

from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import cycle
from math import inf
from statistics import median
from typing import TYPE_CHECKING

from gossipgroups.config import Config
from gossipgroups.formatting.text import counted
from gossipgroups.protocol.ids import Address
from gossipgroups.protocol.swim.parts import Part
from sims.engine import Simulation
from sims.experiments.experiment import Experiment, Row, Scale, main
from sims.experiments.runs import RUNS, by_run, explain_ranges, ranged, repeated
from sims.measures.cluster import start_nodes
from sims.measures.removals import Notice, Removals, between
from sims.tables import Table

if TYPE_CHECKING:
    from matplotlib.figure import Figure

NODES = 128
WARM_UP_SECONDS = 15.0
"""Time between startup and the first stall."""
SECONDS = 120.0
"""Duration of the stall phase, as in the paper."""
QUICK_NODES, QUICK_SECONDS = 48, 36.0
STALLED = (1, 4, 8, 16, 24, 32)
"""The paper's parameter C: the number of members that stall at the same time."""
DURATIONS = (2.048, 8.192, 16.384, 32.768)
"""The paper's parameter D: the stall duration in seconds."""
INTERVALS = (0.064, 4.096)
"""The paper's parameter I: the seconds between stalls. Cases alternate between these values."""
THRESHOLD_SECONDS = 32.768
"""Duration of the single stall used to measure detection time."""
CONFIRMATIONS = 3
"""The paper's parameter K: the number of confirmations that minimise the suspicion timeout."""
ALPHA, BETA = 5.0, 6.0
ALPHAS = (4.0, 2.0)
"""Shorter suspicion timeouts, which the paper uses to show the trade-off between speed and accuracy."""
UNLIMITED = 1e8


def _swim(alpha: float, **lifeguard: float) -> Config:
    """Return a plain SWIM configuration with the given Lifeguard overrides."""
    plain = {
        "suspicion_multiplier": alpha,
        "suspicion_max_factor": 1.0,
        "confirmations": 0,
        "awareness_limit": 0,
        "probe_timeout_min": Config.lan().probe_timeout,
        "silent_timeout": UNLIMITED,
        "stall_tolerance": UNLIMITED,
    }
    return Config.lan().but(connections=0, **(plain | lifeguard))


_PROBE = {"awareness_limit": 8}
_SUSPICION = {"confirmations": CONFIRMATIONS, "suspicion_max_factor": BETA}
_ALL = frozenset(Part)
_BUT_BUDDY = _ALL - {Part.BUDDY}

CONFIGURATIONS: dict[str, tuple[Callable[[float], Config], frozenset[Part]]] = {
    "SWIM": (_swim, _ALL),
    "LHA-Probe": (lambda alpha: _swim(alpha, **_PROBE), _ALL),
    "LHA-Suspicion": (lambda alpha: _swim(alpha, **_SUSPICION), _ALL),
    "Buddy": (_swim, _BUT_BUDDY),
    "Lifeguard": (lambda alpha: _swim(alpha, **_PROBE, **_SUSPICION), _BUT_BUDDY),
    "gossipgroups": (
        lambda alpha: Config.lan().but(connections=0, suspicion_multiplier=alpha, **_SUSPICION),
        frozenset(),
    ),
}
"""Each variant's config factory and disabled protocol parts."""

PAPER = {
    "SWIM": (100.0, 100.0, 100.0, 100.0),
    "LHA-Probe": (67.72, 32.88, 98.46, 90.03),
    "LHA-Suspicion": (3.00, 6.71, 111.31, 106.52),
    "Buddy": (94.08, 44.57, 100.07, 99.01),
    "Lifeguard": (1.53, 1.89, 110.59, 97.97),
}
"""The paper's results as percentages of plain SWIM (tables 4 and 6).

The columns are all false positives, false positives at healthy members, messages and bytes.
"""
PAPER_ALPHAS = {4.0: (84.5, 4.8), 2.0: (56.8, 13.7)}
"""The paper's full detection time and false positives by α, as percentages of SWIM at α = 5 (table 7)."""


@dataclass(frozen=True, slots=True)
class Case:
    """One run."""

    configuration: str
    alpha: float
    stalled: int
    stall: float
    interval: float
    """Seconds between stalls; 0 means a single stall, to measure detection time."""
    seed: int
    nodes: int = NODES
    seconds: float = SECONDS


def cases(scale: Scale) -> list[Case]:
    """Return cases for each configuration over the paper's range of stall counts and durations."""
    counts = (4,) if scale.quick else STALLED
    stalls = (16.384,) if scale.quick else DURATIONS
    nodes, seconds = (QUICK_NODES, QUICK_SECONDS) if scale.quick else (NODES, SECONDS)
    pairs = [(count, stall) for count in counts for stall in stalls]
    runs = [(*pair, INTERVALS[sum(divmod(at, len(stalls))) % 2]) for at, pair in enumerate(pairs)]
    runs += [(count, THRESHOLD_SECONDS, 0.0) for count in counts]
    kinds = [(name, ALPHA) for name in CONFIGURATIONS]
    kinds += [(name, alpha) for alpha in ALPHAS for name in ("Lifeguard", "gossipgroups")]
    one_run = [
        Case(name, alpha, *run, scale.seed + number, nodes, seconds)
        for number, run in enumerate(runs)
        for name, alpha in kinds
    ]
    return repeated(one_run, scale)


def run(case: Case) -> list[Row]:
    """Start a cluster, stall some members and count false positives."""
    removals = Removals()
    config, omit = CONFIGURATIONS[case.configuration]
    simulation = Simulation(case.seed, config(case.alpha), watchers=[removals])
    processes = start_nodes(simulation, case.nodes, omit)
    simulation.advance(WARM_UP_SECONDS)
    if any(len(process.node.state.live) != case.nodes for process in processes) or removals.removals:
        raise RuntimeError(f"{case}: the cluster did not converge before the first stall")
    stalled = simulation.random.sample(processes, case.stalled)
    started_at, sent, sent_bytes = simulation.now, simulation.sent, simulation.sent_bytes
    until = started_at + (case.seconds if case.interval else case.stall)
    while simulation.now < until:
        for process in stalled:
            simulation.block(process)
        simulation.advance(min(case.stall, until - simulation.now))
        for process in stalled:
            simulation.unblock(process)
        simulation.advance(min(case.interval, until - simulation.now))
    subjects = [process.address for process in stalled]
    healthy = {process.address for process in processes}.difference(subjects)
    all_nodes = healthy.union(subjects)
    first, full = _detection(between(removals.removals, healthy, subjects), subjects, len(healthy))
    return [
        {
            "configuration": case.configuration,
            "alpha": case.alpha,
            "nodes": case.nodes,
            "stalled": case.stalled,
            "stall": case.stall,
            "interval": case.interval,
            "seed": case.seed,
            "false_positives": len(between(removals.removals, all_nodes, healthy)),
            "false_positives_at_healthy": len(between(removals.removals, healthy, healthy)),
            "messages": simulation.sent - sent,
            "bytes": simulation.sent_bytes - sent_bytes,
            "first_detection": None if first is None else first - started_at,
            "full_detection": None if full is None else full - started_at,
        }
    ]


def _detection(
    removals: Sequence[Notice], subjects: Sequence[Address], healthy: int
) -> tuple[float | None, float | None]:
    """Return the median times at which the first and last healthy members declared a stalled one dead."""
    times: dict[Address, dict[Address, float]] = defaultdict(dict)
    for time, observer, subject in removals:
        times[subject].setdefault(observer, time)
    # A member that was not declared dead by all counts as infinite. The median stays finite if most were.
    firsts = [min(times[address].values(), default=inf) for address in subjects]
    lasts = [max(times[address].values()) if len(times[address]) == healthy else inf for address in subjects]
    first, full = (None if duration == inf else duration for duration in (median(firsts), median(lasts)))
    return first, full


COUNTED = ("false_positives", "false_positives_at_healthy", "messages", "bytes")


def _total(rows: Sequence[Row], configuration: str, alpha: float, column: str) -> float:
    return sum(
        float(row[column] or 0)
        for row in rows
        if row["configuration"] == configuration and row["alpha"] == alpha and row["interval"]
    )


def _share(rows: Sequence[Row], configuration: str, alpha: float, column: str) -> float | None:
    base = _total(rows, "SWIM", ALPHA, column)
    return round(100 * _total(rows, configuration, alpha, column) / base, 2) if base else None


def _full(rows: Sequence[Row], configuration: str, alpha: float) -> float | None:
    # Count undetected stalls as infinite, because omitting them would bias the median.
    times = [
        inf if row["full_detection"] is None else float(row["full_detection"])
        for row in rows
        if row["configuration"] == configuration and row["alpha"] == alpha and not row["interval"]
    ]
    middle = median(times) if times else inf
    return None if middle == inf else middle


def tables(rows: Sequence[Row]) -> list[Table]:
    """Tabulate results relative to plain SWIM, and the effect of shorter suspicion timeouts."""
    runs = by_run(rows)
    patterns = sum(1 for row in runs[0] if row["configuration"] == "SWIM" and row["interval"])
    fractions = Table(
        f"Results as % of plain SWIM, summed over {counted(patterns, 'pattern')} of stalls among "
        f"{rows[0]['nodes']} nodes (α = {ALPHA:g}, β = {BETA:g})",
        ("configuration", "FP", "paper", "FP at healthy", "paper", "messages", "paper", "bytes", "paper"),
        tuple(
            (
                name,
                *(
                    cell
                    for at, column in enumerate(COUNTED)
                    for cell in (
                        ranged(_share(run, name, ALPHA, column) for run in runs),
                        PAPER[name][at] if name in PAPER else None,
                    )
                ),
            )
            for name in CONFIGURATIONS
        ),
        "A false positive (FP) is a healthy member declared dead, counted once per observer. Plain SWIM had "
        f"{_total(rows, 'SWIM', ALPHA, COUNTED[0]):,.0f} in all, of which "
        f"{_total(rows, 'SWIM', ALPHA, COUNTED[1]):,.0f} were at healthy members.{explain_ranges(rows)}",
    )
    base = _full(rows, "SWIM", ALPHA)
    speeds = [
        (name, alpha, _full(rows, name, alpha), ranged(_share(run, name, alpha, COUNTED[0]) for run in runs))
        for alpha in (ALPHA, *ALPHAS)
        for name in ("Lifeguard", "gossipgroups")
    ]
    detection = Table(
        "Time to full detection of a stalled member, and the cost in false positives",
        ("configuration", "α", "seconds", "% of SWIM", "paper", "FP % of SWIM", "paper"),
        (
            ("SWIM", ALPHA, base, 100.0, 100.0, 100.0, 100.0),
            *(
                (
                    name,
                    alpha,
                    seconds,
                    round(100 * seconds / base, 1) if seconds and base else None,
                    PAPER_ALPHAS.get(alpha, (None, None))[0] if name == "Lifeguard" else None,
                    fraction,
                    PAPER_ALPHAS.get(alpha, (None, None))[1] if name == "Lifeguard" else None,
                )
                for name, alpha, seconds, fraction in speeds
            ),
        ),
        f"Times are medians over all runs and members, each of which stalls once for {THRESHOLD_SECONDS:g} "
        "s. A dash means that most members were not declared dead by all nodes in that time.",
    )
    return [fractions, detection]


def plot(rows: Sequence[Row], figure: Figure) -> str:
    """Plot false positives against the number of members that stall."""
    axes = figure.subplots(1, 2, sharex=True, sharey=True)
    for ax, column, title in zip(axes, COUNTED, ("at all members", "at healthy members"), strict=False):
        for name, marker in zip(CONFIGURATIONS, cycle("os^vDx")):
            totals: dict[int, float] = defaultdict(float)
            for row in rows:
                if row["configuration"] == name and row["alpha"] == ALPHA and row["interval"]:
                    totals[int(row["stalled"] or 0)] += float(row[column] or 0)
            ax.plot(
                list(totals),
                [total + 0.5 for total in totals.values()],
                marker=marker,
                fillstyle="none",
                label=name,
            )
        ax.set(title=title, xlabel="members that stall", yscale="log", xticks=list(totals))
    axes[0].set_ylabel("false positives + ½, all stalls and intervals")
    counts = (
        f"{_total(rows, name, ALPHA, COUNTED[0]):,.0f} with {name}"
        for name in ("SWIM", "Lifeguard", "gossipgroups")
    )
    return f"False positives while members stall: {', '.join(counts)}"


EXPERIMENT = Experiment(
    "lifeguard",
    "Lifeguard: false positives while some members stall",
    "Dadgar, Phillips & Currey, Lifeguard: Local Health Awareness for More Accurate Failure Detection, "
    "arXiv 1707.00788",
    cases,
    run,
    tables,
    plot,
    "C of 128 nodes stall together. For D seconds they neither receive nor send while their timers keep "
    "running, as in the paper; then they run for I seconds. The cycle repeats for 120 s.",
    own_options=(RUNS,),
)

if __name__ == "__main__":
    main("lifeguard")
