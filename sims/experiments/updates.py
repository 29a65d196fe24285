"""Updates: the cost of continuous capability updates, and their effect on joins and leaves.

Each node has a member in one group that updates its capabilities at a fixed rate, while other members join
and leave sequentially.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from statistics import median
from typing import TYPE_CHECKING

from gossipgroups.config import Config
from gossipgroups.formatting.tables import Cell, shown
from gossipgroups.protocol.groups.rules import Join, Leave, Update
from gossipgroups.protocol.registers import decode_capabilities, encode_capabilities
from gossipgroups.testing.latency import LogNormal
from gossipgroups.testing.medium import HEADER_BYTES, Line
from sims.engine import Process, Simulation, address_of
from sims.experiments.experiment import Experiment, Row, Scale, main
from sims.experiments.runs import RUNS, explain_ranges, ranged, repeated
from sims.measures.changes import Changes
from sims.measures.quantile import quantile
from sims.measures.rows import grouped, number, numbers
from sims.tables import Table

if TYPE_CHECKING:
    from matplotlib.figure import Figure

GROUP = "agents"
LATENCY = LogNormal(0.001, 0.5)
STARTING, WARMING = 0.05, 3.0
"""Seconds between node starts, and seconds of warm-up before measuring."""
BETWEEN = 0.4
"""Mean seconds between joins or leaves, varied to cover every phase of an update batch."""


@dataclass(frozen=True, slots=True)
class Case:
    """One cluster."""

    nodes: int
    loss: float
    rate: float
    """Updates per member per second."""
    seconds: float
    seed: int


def cases(scale: Scale) -> list[Case]:
    """Return the cases, largest first."""
    sizes = (16,) if scale.quick else (100, 40)
    seconds = 4.0 if scale.quick else 20.0
    one_run = [
        Case(nodes, loss, rate, seconds, scale.seed)
        for nodes in sizes
        for loss in (0.0, 0.05)
        for rate in (0.0, 0.2, 1.0, 5.0)
    ]
    return repeated(one_run, scale)


def run(case: Case) -> list[Row]:
    """Run one case and return its row."""
    changes = Changes(GROUP)
    simulation = Simulation(case.seed, Config.lan(), watchers=[changes])
    simulation.medium.line = Line(latency=LATENCY)
    processes: list[Process] = []
    for index in range(case.nodes):
        processes.append(simulation.start(address_of(index), seeds=(address_of(0),) if index else ()))
        simulation.submit(
            processes[-1], Join(GROUP, f"member-{index}", encode_capabilities(0.0), create=True)
        )
        simulation.advance(STARTING)
    simulation.medium.line = Line(latency=LATENCY, loss=case.loss)

    def update(index: int) -> None:
        capabilities = encode_capabilities(simulation.now)
        simulation.submit(processes[index], Update(GROUP, f"member-{index}", capabilities))
        simulation.after(1 / case.rate, update, index)

    if case.rate:
        for index in range(case.nodes):
            simulation.after(index / case.nodes / case.rate, update, index)
    simulation.advance(WARMING + 1 / (case.rate or 1))
    began, sent, size = simulation.now, simulation.sent, simulation.sent_bytes
    ages: list[float] = []
    for turn in range(round(case.seconds / BETWEEN)):
        process, member = processes[turn // 2 % case.nodes], f"guest-{turn // 2}"
        command = Leave(GROUP, member) if turn % 2 else Join(GROUP, member, encode_capabilities(None))
        changes.submit(process, command, simulation.now)
        simulation.advance(BETWEEN * (0.75 + turn % 7 / 12))
        if case.rate:
            ages += _ages(processes[turn % case.nodes], simulation.now)
    seconds = simulation.now - began
    sent, size = simulation.sent - sent, simulation.sent_bytes - size
    simulation.advance(2.0)
    delays = [change.reported_at - change.wanted_at for change in changes.changes if not change.waiting_for]
    return [
        {
            "nodes": case.nodes,
            "loss": f"{case.loss:.0%}",
            "rate": case.rate,
            "seed": case.seed,
            "changes": len(changes.changes),
            "untold": sum(change.waiting_for > 0 for change in changes.changes),
            "p50_s": quantile(delays, 0.50),
            "p90_s": quantile(delays, 0.90),
            "age_p50_s": quantile(ages, 0.50) if ages else None,
            "age_p99_s": quantile(ages, 0.99) if ages else None,
            "datagrams": sent / case.nodes / seconds,
            "bytes": (size + sent * HEADER_BYTES) / case.nodes / seconds,
        }
    ]


def _ages(process: Process, now: float) -> list[float]:
    """Return the ages of a node's copies of remote members' capabilities."""
    view = process.node.state.views[GROUP].values()
    return [
        now - decode_capabilities(record.capabilities)
        for record in view
        if record.capabilities
        and record.member.startswith("member-")
        and record.node_id != process.node.node_id
    ]


def tables(rows: Sequence[Row]) -> list[Table]:
    """Tabulate the results by update rate."""
    conditions = grouped(sorted(rows, key=_order), "nodes", "loss", "rate")
    return [
        Table(
            "Continuous capability updates",
            (
                "nodes",
                "loss",
                "updates/s per member",
                "datagrams/s per node",
                "KB",
                "joins and leaves: p50, ms",
                "p90",
                "staleness at peers: p50, ms",
                "p99",
            ),
            tuple(
                (
                    *condition,
                    ranged(numbers(runs, "datagrams")),
                    ranged(size / 1000 for size in numbers(runs, "bytes")),
                    *(_ms(runs, column) for column in ("p50_s", "p90_s", "age_p50_s", "age_p99_s")),
                )
                for condition, runs in conditions.items()
            ),
            "Network latency is 1 ms. During the updates, another member joins or leaves about every "
            f"{BETWEEN:g} s, and each such change is timed until the last callback.{explain_ranges(rows)}",
        )
    ]


def _order(row: Row) -> tuple[float, str, float]:
    return number(row, "nodes"), str(row["loss"]), number(row, "rate")


def _ms(runs: Sequence[Row], column: str) -> Cell:
    return ranged(1000 * seconds for seconds in numbers(runs, column))


def plot(rows: Sequence[Row], figure: Figure) -> str:
    """Plot the datagram rate and p90 join and leave latency against the update rate."""
    costs, delays = figure.subplots(1, 2)
    lines: dict[tuple[Cell, ...], list[Row]] = {}
    for row in sorted(rows, key=lambda row: number(row, "rate")):
        lines.setdefault((row["nodes"], row["loss"]), []).append(row)
    for (nodes, loss), subset in lines.items():
        by_rate = list(grouped(subset, "rate").values())
        rates = [number(runs[0], "rate") for runs in by_rate]
        label = f"{nodes} nodes, {loss} loss"
        costs.plot(rates, [median(numbers(runs, "datagrams")) for runs in by_rate], "o-", label=label)
        delays.plot(rates, [1000 * median(numbers(runs, "p90_s")) for runs in by_rate], "o-", label=label)
    costs.set(xlabel="updates/s per member", ylabel="datagrams/s per node")
    delays.set(xlabel="updates/s per member", ylabel="p90 of joins and leaves, ms", ylim=(0, None))
    for axes in (costs, delays):
        axes.grid(alpha=0.3)
    rate, nodes = (max(numbers(rows, column)) for column in ("rate", "nodes"))
    busiest = [row for row in rows if (row["rate"], row["nodes"]) == (rate, nodes)]
    return (
        f"With {rate:g} updates a second by each of {nodes} members, a node sends up to "
        f"{shown(max(numbers(busiest, 'datagrams')))} datagrams a second, and the p90 of joins and leaves is "
        f"at most {shown(1000 * max(numbers(busiest, 'p90_s')))} ms"
    )


EXPERIMENT = Experiment(
    name="updates",
    title="Frequent capability updates: their cost and their effect on joins and leaves",
    source="a group without updates, since no other library reports convergence of capabilities",
    cases=cases,
    run=run,
    tables=tables,
    plot=plot,
    about="Each node's member updates its capabilities at a fixed rate while others join and leave.",
    own_options=(RUNS,),
)

if __name__ == "__main__":
    main("updates")
