"""Compares the predictions of `gossipgroups plan` with simulator measurements.

Each preset and size gets one cluster. The loss rate is stepped up while measuring idle traffic and joins,
then again while nodes crash sequentially at random times and are replaced. Ratios are prediction divided by
measurement. With few samples, p99 equals the maximum.
"""

from collections.abc import Iterator, Sequence
from dataclasses import asdict, dataclass, field, replace
from typing import TYPE_CHECKING

from gossipgroups.config import PRESETS
from gossipgroups.formatting.tables import Cell
from gossipgroups.plan import LATENCIES as MEDIANS
from gossipgroups.plan import Network, Plan, Times, plan
from gossipgroups.protocol.groups.rules import Leave
from gossipgroups.testing.medium import HEADER_BYTES, Line
from sims.engine import Process, Simulation, address_of
from sims.experiments.detection import LATENCIES
from sims.experiments.experiment import Experiment, Row, Scale, main
from sims.measures.cluster import join_all, make_whole, start_nodes
from sims.measures.crashes import follow_crash
from sims.measures.leaves import Leaves
from sims.measures.memory import held_bytes
from sims.measures.quantile import quantile
from sims.measures.rows import grouped, number, numbers
from sims.measures.settling import Settlings
from sims.tables import Table

if TYPE_CHECKING:
    from matplotlib.figure import Figure

GROUP = "all"
LOSSES = (0.0, 0.01, 0.05, 0.10)
IDLE_PERIODS = (1.0, 3.0)
"""Probe periods between one crash or join and the next."""
LIMIT_PERIODS = 60.0
MIN_P99_SAMPLES = 10
"""Minimum number of samples for a p99."""
QUIET_LOSS = 0.01
"""Above this loss rate, suspicion traffic masks the traffic of a change."""
GOALS = {"p50": 0.25, "p99": 0.40, "datagrams": 0.25, "bytes": 0.25}
"""Allowed relative prediction error, keyed by the last word of the metric's name."""


@dataclass(frozen=True, slots=True)
class Case:
    """One cluster."""

    preset: str
    nodes: int
    idle_periods: int
    joins: int
    """Joins per loss rate."""
    crashes: int
    """Crashes of each kind per loss rate."""
    seed: int


SIZES = ((8, 300, 40, 30), (32, 60, 24, 16), (128, 12, 12, 6))
"""Tuples of cluster size and the numbers of idle periods, joins and crashes."""
LARGE = Case("lan", 512, 0, 4, 0, 0)
"""The large cluster, for which only joins are measured."""


def cases(scale: Scale) -> Sequence[Case]:
    """Return a case for each preset and size."""
    if scale.quick:
        return [Case(preset, 8, 30, 10, 5, scale.seed) for preset in PRESETS]
    sizes = [Case(preset, *size, scale.seed) for size in SIZES for preset in PRESETS]
    return [*sizes, replace(LARGE, seed=scale.seed)]


def run(case: Case) -> Sequence[Row]:
    """Return a row for each loss rate and metric."""
    leaves, settlings = Leaves(), Settlings(GROUP)
    config, line = PRESETS[case.preset](), Line(latency=LATENCIES[case.preset])
    simulation = Simulation(case.seed, config, line=line, watchers=[leaves, settlings])
    processes = start_nodes(simulation, case.nodes)
    join_all(simulation, processes, GROUP)
    make_whole(simulation)
    found = _Cluster(case, simulation, processes, leaves, settlings)
    # Crashes come last, because peers keep trying to contact a dead node for a day.
    steps = [(loss, figures) for figures in (found.calm, found.crashes) for loss in LOSSES]
    rows: list[Row] = []
    for loss, figures in steps:
        simulation.medium.line = line.but(loss=loss)
        simulation.advance(2 * config.probe_period)
        prediction = plan(config, Network(MEDIANS[case.preset], loss), case.nodes)
        rows += [
            {**asdict(case), "loss": loss, "figure": name, "measured": measured, "predicted": predicted}
            for name, measured, predicted in figures(prediction)
        ]
    return rows


Found = Iterator[tuple[str, float | None, float]]
"""Tuples of metric name, measurement and prediction."""


@dataclass(slots=True)
class _Cluster:
    case: Case
    simulation: Simulation
    processes: list[Process]
    leaves: Leaves
    settlings: Settlings
    started: int = field(init=False)
    """The last address index used."""

    def __post_init__(self) -> None:
        self.started = self.case.nodes

    def calm(self, prediction: Plan) -> Found:
        """Yield the metrics that involve no crashes."""
        if not self.simulation.medium.line.loss:
            sizes = sorted(held_bytes(process.node) for process in self.processes)
            yield "memory, bytes", sizes[len(sizes) // 2], prediction.memory
        if self.case.idle_periods:
            yield from self._idle(prediction)
        yield from self._changes(prediction)

    def crashes(self, prediction: Plan) -> Found:
        """Yield detection times for process crashes, then machine crashes."""
        if self.case.crashes:
            yield from self._crashes("process", prediction.process_crash)
            yield from self._crashes("machine", prediction.machine_crash)

    def _idle(self, prediction: Plan) -> Found:
        seconds = self.case.idle_periods * self.simulation.config.probe_period
        refutations = self._refutations()
        datagrams, size = self._traffic(seconds)
        yield "idle, datagrams", datagrams / seconds, prediction.idle.datagrams
        yield "idle, bytes", size / seconds, prediction.idle.bytes
        hours = seconds * self.case.nodes / 3600
        refuted = (self._refutations() - refutations) / hours
        yield "false suspicions", refuted, prediction.false_suspicions

    def _refutations(self) -> int:
        return sum(process.node.stats.refutations for process in self.processes)

    def _traffic(self, seconds: float) -> tuple[float, float]:
        """Advance by `seconds` and return the datagrams and bytes sent per node."""
        simulation = self.simulation
        sent, size = simulation.sent, simulation.sent_bytes
        simulation.advance(seconds)
        sent, size = simulation.sent - sent, simulation.sent_bytes - size
        return sent / self.case.nodes, (size + HEADER_BYTES * sent) / self.case.nodes

    def _changes(self, prediction: Plan) -> Found:
        simulation, period = self.simulation, self.simulation.config.probe_period
        times: list[float] = []
        datagrams = size = 0.0
        window = 2 * period
        for index in range(self.case.joins):
            simulation.advance(period * simulation.random.uniform(*IDLE_PERIODS))
            joiner = self.processes[simulation.random.randrange(len(self.processes))]
            change = self.settlings.join(joiner, f"member-{index}")
            sent, bytes_sent = self._traffic(window)
            datagrams += sent - prediction.idle.datagrams * window
            size += bytes_sent - prediction.idle.bytes * window
            simulation.advance_until(
                lambda change=change: len(change.reported) == len(self.processes),  # type: ignore[misc]
                within=LIMIT_PERIODS * period,
            )
            times.append(max(change.reported.values()))
            simulation.submit(joiner, Leave(GROUP, change.member))
        yield from _quantiles("change", times, prediction.change)
        if simulation.medium.line.loss <= QUIET_LOSS:
            cost = prediction.change_cost
            yield "change, datagrams", datagrams / self.case.joins, cost.datagrams
            yield "change, bytes", size / self.case.joins, cost.bytes

    def _crashes(self, kind: str, prediction: Times) -> Found:
        simulation, processes = self.simulation, self.processes
        period = simulation.config.probe_period
        times: list[float] = []
        for _ in range(self.case.crashes):
            simulation.advance(period * simulation.random.uniform(*IDLE_PERIODS))
            # Spare the first node, which is the seed.
            victim = processes.pop(simulation.random.randrange(1, len(processes)))
            found = follow_crash(
                simulation,
                victim,
                processes,
                self.leaves,
                silent=kind == "machine",
                within=LIMIT_PERIODS * period,
            )
            if found.last_s is not None:
                times.append(found.last_s)
            self.started += 1
            replacement = simulation.start(address_of(self.started), seeds=[processes[0].address])
            join_all(simulation, [replacement], GROUP)
            processes.append(replacement)
        yield from _quantiles(f"{kind} crash", times, prediction)


def _quantiles(what: str, times: Sequence[float], prediction: Times) -> Found:
    yield f"{what}, p50", quantile(times, 0.5), prediction.p50
    if len(times) >= MIN_P99_SAMPLES:
        yield f"{what}, p99", quantile(times, 0.99), prediction.p99


def tables(rows: Sequence[Row]) -> Sequence[Table]:
    """Summarise the prediction errors and list those outside the tolerance."""
    return [_summary(rows), _misses(rows)]


def ratio(row: Row) -> float | None:
    """Return prediction divided by measurement, or `None` if the measurement is zero or missing."""
    return number(row, "predicted") / number(row, "measured") if row["measured"] else None


def goal(figure: Cell) -> float | None:
    """Return the allowed relative error for a metric."""
    return GOALS.get(str(figure).rpartition(" ")[2])


def _summary(rows: Sequence[Row]) -> Table:
    lines: list[tuple[Cell, ...]] = []
    for (figure,), subset in grouped(rows, "figure").items():
        ratios = sorted(factor for factor in map(ratio, subset) if factor is not None)
        limit = goal(figure)
        within = None if limit is None else sum(1 - limit <= factor <= 1 + limit for factor in ratios)
        lines.append(
            (
                figure,
                len(ratios),
                *(quantile(ratios, fraction) for fraction in (0, 0.5, 1)),
                None if limit is None else f"{limit:.0%}",
                None if within is None else f"{within} of {len(ratios)}",
            )
        )
    return Table(
        "Ratio of prediction to measurement",
        ("figure", "conditions", "lowest", "median", "highest", "goal", "within it"),
        tuple(lines),
        "A condition is a preset, cluster size and loss rate. False suspicions are rare, so they are noisy.",
    )


def _misses(rows: Sequence[Row]) -> Table:
    lines = [
        (*(row[column] for column in ("figure", "preset", "nodes")), f"{number(row, 'loss'):.0%}", *found)
        for row in rows
        for off in [ratio(row)]
        for limit in [goal(row["figure"])]
        if off is not None and limit is not None and abs(off - 1) > limit
        for found in [(row["predicted"], row["measured"], off)]
    ]
    return Table(
        "Predictions outside the tolerance",
        ("figure", "preset", "nodes", "loss", "predicted", "measured", "ratio"),
        tuple(sorted(lines, key=str)),
        "Times are in seconds. All predictions are listed in rows.csv.",
    )


def plot(rows: Sequence[Row], figure: Figure) -> str:
    """Plot prediction against measurement, for times and for traffic."""
    times, traffic = figure.subplots(1, 2)
    judged = [row for row in rows if goal(row["figure"]) is not None and row["measured"]]
    for index, ((name,), series) in enumerate(grouped(judged, "figure").items()):
        ax = times if str(name).rpartition(" ")[2].startswith("p") else traffic
        style = f"C{index % 10}{'os^'[index // 10 % 3]}"
        ax.plot(numbers(series, "measured"), numbers(series, "predicted"), style, markersize=4, label=name)
    for ax, what in ((times, "seconds"), (traffic, "datagrams or bytes")):
        ax.set(xscale="log", yscale="log", xlabel=f"measured, {what}", ylabel=f"predicted, {what}")
        ends = ax.get_xlim()
        ax.plot(ends, ends, "k-", linewidth=0.6, label="exact prediction")
        for factor in (0.75, 1.25):
            ax.plot(ends, [factor * end for end in ends], "k:", linewidth=0.6, label="error of 25 %")
    within = sum(abs((ratio(row) or 0) - 1) <= (goal(row["figure"]) or 0) for row in judged)
    return f"{within} of {len(judged)} predictions of `gossipgroups plan` are within their tolerance"


EXPERIMENT = Experiment(
    name="plan",
    title="Predictions compared with measurements",
    source="the analytical model of `gossipgroups plan`",
    cases=cases,
    run=run,
    tables=tables,
    plot=plot,
    about="Compares predicted and measured detection time, convergence time, traffic, false suspicions and "
    "memory.",
)

if __name__ == "__main__":
    main("plan")
