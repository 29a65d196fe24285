"""Measures how each setting affects detection, convergence, false positives and traffic.

Each cluster uses the `lan` preset with one field varied over values that include the default. A paused member
is unresponsive until it resumes, as in a long garbage collection.
"""

from collections.abc import Sequence
from dataclasses import asdict, dataclass
from typing import TYPE_CHECKING

from gossipgroups.config import Config
from gossipgroups.formatting.tables import Cell, shown
from gossipgroups.protocol.groups.rules import Leave
from gossipgroups.testing.medium import HEADER_BYTES, Line
from sims.engine import Process, Simulation, address_of
from sims.experiments.experiment import Experiment, Row, Scale, main
from sims.measures.accused import Accused
from sims.measures.cluster import join_all, make_whole, start_nodes
from sims.measures.crashes import follow_crash
from sims.measures.leaves import Leaves
from sims.measures.quantile import quantile
from sims.measures.rows import grouped, number, numbers
from sims.measures.settling import Settlings
from sims.tables import Table

if TYPE_CHECKING:
    from matplotlib.axes import Axes
    from matplotlib.figure import Figure

GROUP = "all"
DEFAULT = Config.lan().but(connections=0)
"""TCP connections are disabled, because they detect most crashes regardless of these settings."""
LOSS, HIGH_LOSS = 0.01, 0.10
CALM = (1.0, 3.0)
"""Seconds between one crash or join and the next."""
LIMIT = 300.0
PAUSE = (0.2, 3.0)
"""Range of pause durations, in seconds."""
BETWEEN_PAUSES = 20.0
"""Mean seconds between a member's pauses."""
KNOBS: dict[str, tuple[float, ...]] = {
    "probe_period": (0.6, 1.0, 2.0, 4.0),
    "probe_timeout_min": (0.02, 0.05, 0.1, 0.2, 0.4),
    "indirect_probes": (0, 1, 3, 6),
    "silent_timeout": (0.2, 0.4, 0.8, 1.6, 3.2),
    "confirmations": (0, 1, 2, 4),
    "suspicion_multiplier": (0.25, 0.5, 1.0, 4.0),
    "refused_timeout": (0.02, 0.1, 0.3, 1.0),
    "fanout": (1, 2, 3, 5),
    "gossip_interval": (0.05, 0.1, 0.2, 0.5),
    "retransmit_multiplier": (1, 2, 4, 8),
    "settle_retry": (0.0125, 0.025, 0.05, 0.1, 0.2),
}
"""The values to test for each `Config` field."""
COLUMNS = 3
"""Number of plots per row."""


@dataclass(frozen=True, slots=True)
class Case:
    """One cluster with one field at one value."""

    knob: str
    value: float
    nodes: int
    seconds: float
    """Duration of the high-loss phase and of the pause phase."""
    joins: int
    crashes: int
    """Number of crashes of each kind."""
    seed: int


def cases(scale: Scale) -> Sequence[Case]:
    """Return a case for each value of each setting."""
    size = (8, 20.0, 3, 2) if scale.quick else (32, 50.0, 10, 10)
    return [Case(knob, value, *size, scale.seed) for knob, values in KNOBS.items() for value in values]


def run(case: Case) -> Sequence[Row]:
    """Run one case and return its row."""
    leaves, accused, settlings = Leaves(), Accused(), Settlings(GROUP)
    config = DEFAULT.but(**{case.knob: case.value})
    simulation = Simulation(case.seed, config, watchers=[leaves, accused, settlings])
    processes = start_nodes(simulation, case.nodes)
    join_all(simulation, processes, GROUP)
    make_whole(simulation)
    cluster = _Cluster(case, simulation, processes, leaves, accused, settlings)
    simulation.medium.line = Line(loss=HIGH_LOSS)
    lossy = cluster.idle()
    simulation.medium.line = Line(loss=LOSS)
    simulation.advance(5.0)
    quiet = cluster.idle()
    return [
        {
            **asdict(case),
            "join_s": cluster.joins(),
            "idle_bytes": quiet["bytes"],
            "lossy_bytes": lossy["bytes"],
            "suspicions": lossy["suspicions"],
            "false_deaths": lossy["false"],
            "process_s": cluster.crashes(silent=False),
            "machine_s": cluster.crashes(silent=True),
            # Pauses come last, because they inflate the RTT estimate, which decays slowly.
            "paused_dead": cluster.pauses(),
        }
    ]


@dataclass(slots=True)
class _Cluster:
    case: Case
    simulation: Simulation
    processes: list[Process]
    leaves: Leaves
    accused: Accused
    settlings: Settlings
    started: int = 0
    paused: int = 0

    def idle(self) -> dict[str, float]:
        """Measure bytes per node per second, and false suspicions and deaths per node-hour."""
        simulation, seconds = self.simulation, self.case.seconds
        sent, size, refuted = simulation.sent, simulation.sent_bytes, self._refutations()
        self.accused.restart()
        simulation.advance(seconds)
        node_seconds = seconds * self.case.nodes
        total = simulation.sent_bytes - size + HEADER_BYTES * (simulation.sent - sent)
        return {
            "bytes": total / node_seconds,
            "suspicions": 3600 * (self._refutations() - refuted) / node_seconds,
            "false": 3600 * len(self.accused.dead) / node_seconds,
        }

    def _refutations(self) -> int:
        return sum(process.node.stats.refutations for process in self.processes)

    def joins(self) -> float | None:
        """Return the median seconds from a join to the last callback."""
        simulation, times = self.simulation, []
        for index in range(self.case.joins):
            simulation.advance(simulation.random.uniform(*CALM))
            joiner = self.processes[simulation.random.randrange(len(self.processes))]
            change = self.settlings.join(joiner, f"member-{index}")
            simulation.advance_until(
                lambda change=change: len(change.reported) == len(self.processes),  # type: ignore[misc]
                within=LIMIT,
            )
            times.append(max(change.reported.values()))
            simulation.submit(joiner, Leave(GROUP, change.member))
        return quantile(times, 0.5)

    def pauses(self) -> float:
        """Return the fraction of pauses during which the member was declared dead."""
        simulation, random = self.simulation, self.simulation.random
        self.accused.restart()
        until = simulation.now + self.case.seconds
        for process in self.processes:
            simulation.after(random.uniform(0, BETWEEN_PAUSES), self._pause, process, until)
        simulation.advance(self.case.seconds + 5 * PAUSE[1])
        make_whole(simulation)
        return len(self.accused.dead) / self.paused

    def _pause(self, process: Process, until: float) -> None:
        simulation, random = self.simulation, self.simulation.random
        if simulation.now < until:
            self.paused += 1
            simulation.pause(process)
            simulation.after(random.uniform(*PAUSE), simulation.resume, process)
            simulation.after(random.uniform(PAUSE[1], 2 * BETWEEN_PAUSES), self._pause, process, until)

    def crashes(self, *, silent: bool) -> float | None:
        """Return the median seconds from a crash to the last callback."""
        simulation, processes, times = self.simulation, self.processes, []
        for _ in range(self.case.crashes):
            simulation.advance(simulation.random.uniform(*CALM))
            victim = processes.pop(simulation.random.randrange(1, len(processes)))
            found = follow_crash(simulation, victim, processes, self.leaves, silent=silent, within=LIMIT)
            if found.last_s is not None:
                times.append(found.last_s)
            self.started += 1
            index = self.case.nodes + self.started
            replacement = simulation.start(address_of(index), seeds=[processes[0].address])
            join_all(simulation, [replacement], GROUP)
            processes.append(replacement)
        return quantile(times, 0.5)


def tables(rows: Sequence[Row]) -> Sequence[Table]:
    """Return a table with one row per value."""
    return [
        Table(
            "Effect of changing one field of the lan preset",
            (
                *(
                    "field",
                    "value",
                    "process crash, s",
                    "machine crash, s",
                    "join, ms",
                    "paused, declared dead, %",
                ),
                *("suspicions", "false deaths", "bytes", "bytes at 10 % loss"),
            ),
            tuple(
                (
                    row["knob"],
                    f"**{row['value']}**" if _is_default(row) else str(row["value"]),
                    row["process_s"],
                    row["machine_s"],
                    None if row["join_s"] is None else 1000 * number(row, "join_s"),
                    100 * number(row, "paused_dead"),
                    *(row[column] for column in ("suspicions", "false_deaths", "idle_bytes", "lossy_bytes")),
                )
                for row in rows
            ),
            f"Defaults are in bold. Each cluster has {rows[0]['nodes']} nodes. Times are medians to the "
            f"last callback at 1 % loss. Pauses last {PAUSE[0]:g} to {PAUSE[1]:g} s. Suspicions and false "
            "deaths are per node-hour at 10 % loss. Bytes are per node per second including headers, at 1 % "
            "loss unless stated.",
        )
    ]


def _is_default(row: Row) -> bool:
    return number(row, "value") == float(getattr(DEFAULT, str(row["knob"])))


def plot(rows: Sequence[Row], figure: Figure) -> str:
    """Draw one panel per setting."""
    knobs = grouped(rows, "knob")
    height = -(-len(knobs) // COLUMNS)
    figure.set_size_inches(9.0, 0.5 + 2.3 * height)
    places = iter(figure.subplots(height, COLUMNS, squeeze=False).flat)
    for (knob,), subset in knobs.items():
        _draw(knob, subset, next(places))
    for ax in places:
        ax.set_axis_off()
    timed = sorted(rows, key=lambda row: number(row, "machine_s"))
    fastest, slowest = (
        f"{shown(row['machine_s'])} s ({row['knob']}={row['value']})" for row in (timed[0], timed[-1])
    )
    return f"With one field changed, a lost machine is reported after between {fastest} and {slowest}"


SECONDS = {
    "process_s": ("process crash", "C0--"),
    "machine_s": ("machine crash", "C0-"),
    "join_s": ("join", "C2-"),
}
RELATIVE_METRICS = {
    "suspicions": ("suspicions, × default", "C1-."),
    "lossy_bytes": ("bytes, × default", "C4-."),
}
"""High-loss metrics that are plotted relative to their value at the default setting."""


def _draw(knob: Cell, rows: Sequence[Row], ax: Axes) -> None:
    """Plot times, traffic and suspicions on the left axis, and deaths from pauses on the right."""
    values = numbers(rows, "value")
    (usual,) = filter(_is_default, rows)
    for column, (label, style) in SECONDS.items():
        ax.plot(values, [number(row, column) for row in rows], style, label=label)
    for column, (label, style) in RELATIVE_METRICS.items():
        unit = number(usual, column) or 1.0
        ax.plot(values, [number(row, column) / unit for row in rows], style, label=label, linewidth=0.9)
    ax.axvline(number(usual, "value"), color="grey", linewidth=0.6, label="default")
    ax.set(title=knob, yscale="log", ylim=(0.003, 30), ylabel="seconds, or ×")
    if min(values) > 0:
        ax.set_xscale("log")
    ax.set_xticks(values, [f"{value:g}" for value in values], fontsize="small")
    ax.minorticks_off()
    right = ax.twinx()
    dead = [100 * number(row, "paused_dead") for row in rows]
    right.plot(values, dead, "C3:", label="pauses causing false deaths, %")
    right.set(ylim=(0, 50), ylabel="% of pauses")


EXPERIMENT = Experiment(
    name="tuning",
    title="Tuning: one field at a time",
    source="the preset `lan`",
    cases=cases,
    run=run,
    tables=tables,
    plot=plot,
    about="Varies one config field at a time, and measures crash detection time, join convergence time, "
    "traffic, and false positives under packet loss and pauses.",
)

if __name__ == "__main__":
    main("tuning")
