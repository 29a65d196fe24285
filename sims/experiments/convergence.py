"""Convergence: the time to detect that one change has reached all nodes, compared with timer-based rules.

All rules are evaluated on the same runs. A change's cost is the traffic in the window after it, minus the
traffic in an equal window before it.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from statistics import mean, median
from typing import TYPE_CHECKING

from gossipgroups.config import Config
from gossipgroups.formatting.tables import Cell, shown
from gossipgroups.protocol.groups.rules import Create
from gossipgroups.testing.medium import CLEAR, HEADER_BYTES, Line
from sims.engine import Process, Simulation, address_of
from sims.experiments.experiment import Experiment, Row, Scale, main
from sims.measures.rows import grouped, number, numbers
from sims.measures.settling import SETTLED, Change, Settlings
from sims.tables import Table

if TYPE_CHECKING:
    from matplotlib.figure import Figure

GROUP = "workers"
CONFIG = Config.lan()
BOOT_LIMIT = 60.0
REST = 10.0
"""Seconds between cluster startup and the first window."""
WINDOW = 2.0
"""Seconds over which traffic is measured. It is kept short because loss causes unrelated suspicions."""
RECOVERY = 10.0
"""Seconds allowed after each change for the lossy node to be considered alive again."""
LONGEST = 60.0
"""Seconds to wait for a change to complete."""
BAD_LOSS = 0.8
MODEL: dict[Cell, tuple[int, int]] = {8: (5, 139), 32: (9, 269), 128: (12, 591), 1024: (16, 3876)}
"""Rounds and bytes per node in the round-based model of gossiped bitmaps, at fanout 3 and 5 % loss."""
MOST_LOSS = "25% loss"
BAD = "one node at 80 %"
"""The condition in which one node starts losing packets at the moment of the change.

Peers stop waiting for that node once it is suspected or declared dead.
"""

CONDITIONS = ("0% loss", "5% loss", MOST_LOSS, BAD)


@dataclass(frozen=True, slots=True)
class Case:
    """One cluster with a sequence of joins to one group."""

    nodes: int
    loss: float
    one_bad: bool
    """Whether one node has 80 % loss in both directions during each change."""
    changes: int
    seed: int

    @property
    def condition(self) -> str:
        """The label used in tables."""
        return BAD if self.one_bad else f"{self.loss:.0%} loss"


def cases(scale: Scale) -> list[Case]:
    """Return the cases, largest first to balance the workers. Large clusters get fewer joins."""
    changes = {8: 10, 32: 5, 128: 2} if scale.quick else {8: 200, 32: 100, 128: 40, 512: 8, 1024: 6}
    few = {512: 4, 1024: 2}
    runs = {nodes: 1 if scale.quick or nodes > 128 else 4 for nodes in changes}
    return [
        Case(nodes, loss, one_bad, joins // runs[nodes], scale.seed + index)
        for nodes in sorted(changes, reverse=True)
        for loss, one_bad in ((0.25, False), (0.0, True), (0.05, False), (0.0, False))
        for joins in (few.get(nodes, changes[nodes]) if loss == 0.25 else changes[nodes],)
        for index in range(runs[nodes])
    ]


def run(case: Case) -> list[Row]:
    """Return a row for each change and rule."""
    settlings = Settlings(GROUP)
    simulation = Simulation(case.seed, CONFIG, watchers=[settlings])
    processes = _boot(simulation, case.nodes)
    simulation.medium.line = Line(loss=case.loss)
    simulation.advance(REST)
    bad = processes.pop() if case.one_bad else None
    rows: list[Row] = []
    for index in range(case.changes):
        before = _traffic(simulation)
        if bad is not None:
            conditions = CLEAR.but(loss=BAD_LOSS)
            simulation.medium.egress[bad.host] = simulation.medium.ingress[bad.host] = conditions
        joiner = processes[simulation.random.randrange(len(processes))]
        change = settlings.join(joiner, f"member-{index}")
        after = _traffic(simulation)
        simulation.advance_until(lambda change=change: _ended(change, processes), within=LONGEST, every=1.0)  # type: ignore[misc]
        cost = [(now - then) / case.nodes for then, now in zip(before, after, strict=True)]
        rows += _rows(case, index, change, bad, cost)
        if bad is not None:
            simulation.medium.clear()
            simulation.advance(RECOVERY)
    return rows


def _boot(simulation: Simulation, nodes: int) -> list[Process]:
    processes = [simulation.start(address_of(0))]
    simulation.advance(1.0)
    simulation.submit(processes[0], Create(GROUP))
    processes += [simulation.start(address_of(index), seeds=(address_of(0),)) for index in range(1, nodes)]

    def complete() -> bool:
        states = [process.node.state for process in processes]
        return all(len(state.live) == nodes and GROUP in state.replica.groups for state in states)

    if not simulation.advance_until(complete, within=BOOT_LIMIT):
        raise RuntimeError(f"{nodes} nodes failed to start within {BOOT_LIMIT:g} s, seed {simulation.seed}")
    return processes


def _traffic(simulation: Simulation) -> tuple[int, int]:
    """Advance by one window and return the bytes (including headers) and datagrams sent."""
    datagrams, size = simulation.sent, simulation.sent_bytes
    simulation.advance(WINDOW)
    datagrams = simulation.sent - datagrams
    return simulation.sent_bytes - size + datagrams * HEADER_BYTES, datagrams


def _ended(change: Change, processes: Iterable[Process]) -> bool:
    """Return whether every process has reported the change, and every timer-based rule has fired on each."""
    others = [verdict.said for name, verdict in change.verdicts.items() if name != SETTLED]
    return all(
        process in change.reported and all(process in declared for declared in others)
        for process in processes
    )


def _rows(
    case: Case, index: int, change: Change, bad: Process | None, cost: Sequence[float]
) -> Iterable[Row]:
    for name, verdict in change.verdicts.items():
        ours = name == SETTLED
        declared = change.reported if ours else verdict.said
        times = [seconds for process, seconds in declared.items() if process is not bad]
        yield {
            "nodes": case.nodes,
            "condition": case.condition,
            "seed": case.seed,
            "change": index,
            "rule": name,
            "said": len(verdict.said),
            "early": verdict.early,
            "mean_s": mean(times),
            "last_s": max(times),
            "bad_s": None if bad is None else declared.get(bad),
            "learnt_s": max(change.learnt.values()),
            "unlearnt": len(change.unlearnt),
            "unconverged": change.unconverged if ours else None,
            "bytes": cost[0] if ours and bad is None else None,
            "datagrams": cost[1] if ours and bad is None else None,
        }


def tables(rows: Sequence[Row]) -> list[Table]:
    """Tabulate the latency and cost of a change, and each rule's error rate."""
    rows = sorted(rows, key=lambda row: (CONDITIONS.index(str(row["condition"])), number(row, "nodes")))
    settled = grouped((row for row in rows if row["rule"] == SETTLED), "nodes", "condition")
    by_rule = grouped(rows, "condition", "rule")
    largest = max(number(row, "nodes") for row in rows)
    return [
        Table(
            "One join: time to the last callback",
            (
                "nodes",
                "condition",
                "joins",
                "shortest, ms",
                "median, ms",
                "longest, ms",
                "in rounds of 200 ms",
                "model, rounds",
                "bytes per node",
                "model, bytes",
                "datagrams per node",
                "unconverged events",
            ),
            tuple(_settled_row(nodes, condition, subset) for (nodes, condition), subset in settled.items()),
            "Values are medians over the joins. Bytes include IPv4 and UDP headers (28 per datagram), "
            "except in the model; at 25 % loss, suspicion traffic dominates. The model gossips the same "
            "bitmaps in rounds, with fanout 3 and 5 % loss. With one node at 80 % loss, times cover the "
            "other nodes, and bytes are omitted because most of the traffic concerns the lossy node.",
        ),
        Table(
            "Convergence rules, evaluated on the same joins",
            ("condition", "rule", "declarations", "too early", "too early, %", f"last of {largest} nodes, s"),
            tuple(
                (
                    condition,
                    rule,
                    int(sum(numbers(subset, "said"))),
                    int(sum(numbers(subset, "early"))),
                    100 * sum(numbers(subset, "early")) / max(1.0, sum(numbers(subset, "said"))),
                    _mean([row for row in subset if row["nodes"] == largest], "last_s"),
                )
                for (condition, rule), subset in by_rule.items()
            ),
            "A declaration is too early if a running peer that the node considers alive has not received "
            "the join. All rules benefit from immediate forwarding; if nodes gossiped only once per round, "
            "they would be early more often.",
        ),
    ]


def _settled_row(nodes: Cell, condition: Cell, rows: Sequence[Row]) -> tuple[Cell, ...]:
    last = [number(row, "last_s") for row in rows]
    model = MODEL.get(nodes) if condition == "5% loss" else None
    return (
        nodes,
        condition,
        len(rows),
        1000 * min(last),
        1000 * median(last),
        1000 * max(last),
        median(last) / CONFIG.gossip_interval,
        model and model[0],
        _median(rows, "bytes"),
        model and model[1],
        _median(rows, "datagrams"),
        int(sum(numbers(rows, "unconverged"))),
    )


def plot(rows: Sequence[Row], figure: Figure) -> str:
    """Plot time and bytes against cluster size, with one line per condition."""
    times, sizes = figure.subplots(1, 2)
    groups = grouped((row for row in rows if row["rule"] == SETTLED), "condition", "nodes")
    for condition in sorted({str(condition) for condition, _ in groups}, key=CONDITIONS.index):
        style = f"C{CONDITIONS.index(condition)}o-"
        nodes = [size for name, size in groups if name == condition]
        series = [groups[condition, size] for size in nodes]
        times.plot(
            nodes,
            [1000 * median(number(r, "last_s") for r in subset) for subset in series],
            style,
            label=condition,
        )
        if condition not in (BAD, MOST_LOSS):
            sizes.plot(nodes, [_median(subset, "bytes") for subset in series], style, label=condition)
    sizes.plot(list(MODEL), [size for _, size in MODEL.values()], "k:", label="model, 5 % loss, no headers")
    for axes, label in ((times, "last callback, ms (median)"), (sizes, "bytes per node per join")):
        axes.set(xlabel="nodes", ylabel=label, xscale="log", yscale="log")
        axes.set_xticks(list(MODEL), [str(size) for size in MODEL])
        axes.tick_params(axis="x", which="minor", bottom=False, labelbottom=False)
        axes.grid(alpha=0.3)
    largest = max(numbers(rows, "nodes"))
    results = (
        f"{shown(1000 * median(numbers(groups[condition, largest], 'last_s')))} ms with {condition}"
        for condition in CONDITIONS
        if (condition, largest) in groups
    )
    return f"Among {largest:,} nodes, the median join converges in {', '.join(results)}"


def _mean(rows: Sequence[Row], column: str) -> float | None:
    values = numbers(rows, column)
    return mean(values) if values else None


def _median(rows: Sequence[Row], column: str) -> float | None:
    values = numbers(rows, column)
    return median(values) if values else None


EXPERIMENT = Experiment(
    name="convergence",
    title="Convergence of a single change",
    source="a round-based model of gossiped bitmaps, and fixed-delay and quiescence rules on the same runs",
    cases=cases,
    run=run,
    tables=tables,
    plot=plot,
    about="A random node joins a group. The experiment measures the time to the last callback, the "
    "resulting traffic, and how often a fixed delay or a quiescence rule would have declared convergence "
    "too early.",
)

if __name__ == "__main__":
    main("convergence")
