"""Detection: crash-to-callback latency and false deaths under packet loss and stalls.

Nodes crash sequentially at random times and are replaced once detected, while loss and stalls continue.
Stalling nodes are excluded as observers, because the stalls delay their reports. A death is false if the node
is running; it counts once per node and incarnation, however many peers accept it.
"""

from collections.abc import Iterator, Sequence
from dataclasses import asdict, dataclass
from math import nan
from typing import TYPE_CHECKING

import click

from gossipgroups.config import PRESETS
from gossipgroups.formatting.tables import Cell, shown
from gossipgroups.testing.latency import Latency, LogNormal, Uniform
from gossipgroups.testing.medium import CALM, Line
from sims.engine import Process, Simulation, address_of
from sims.experiments.experiment import Experiment, Row, Scale, main
from sims.measures.accused import Accused
from sims.measures.cluster import join_all, make_whole, start_nodes
from sims.measures.crashes import follow_crash
from sims.measures.leaves import Leaves
from sims.measures.quantile import quantile
from sims.measures.rows import grouped, number, numbers
from sims.tables import Table

if TYPE_CHECKING:
    from matplotlib.figure import Figure

LATENCIES: dict[str, Latency] = {
    "local": Uniform(0.00002, 0.0002),
    "lan": CALM,
    "wan": LogNormal(0.06, 0.5),
}
"""One-way latency by preset."""
LOSSES = (0.0, 0.01, 0.05, 0.10, 0.25, 0.40)
STALLED = (1, 4, 16)
STALL, RUN = 8.192, 1.024
"""Seconds for which a member alternately stalls and runs. Both are mid-range in the Lifeguard paper."""
GROUP = "all"
IDLE_PERIODS = 10.0
"""Mean time before a crash, in probe periods."""
LIMIT_PERIODS = 120.0
"""Probe periods after which a crash counts as missed."""
CRASHES = 10
"""Crashes per run."""
REPEATS, REPEATS_LARGE = 3, 2
AT_LARGE = ((0.0, 0), (0.05, 0), (0.25, 0), (0.0, 16))
"""The reduced set of (loss, stalled) pairs for 128 nodes, because run time is quadratic in cluster size."""
AT_CHOSEN_SIZE = ((0.0, 0), (0.05, 0), (0.25, 0))
"""The (loss, stalled) pairs for `--nodes`."""
CRASH_KINDS = {
    "connected": "process, with TCP",
    "process": "process, port refused",
    "machine": "machine, silence",
}


@dataclass(frozen=True, slots=True)
class Case:
    """One run."""

    preset: str
    nodes: int
    crash: str
    """The kind of crash.

    With `connected`, the process's TCP connections close. With `process`, TCP is disabled and the host
    reports a closed port. With `machine`, the host becomes unreachable.
    """
    loss: float
    stalled: int
    crashes: int
    seed: int


def cases(scale: Scale) -> Sequence[Case]:
    """Return loss-only and stall-only cases for each preset and kind of crash."""
    chosen_size = scale.options.get("nodes")
    if chosen_size:
        conditions = list(AT_CHOSEN_SIZE)
        sizes = [("lan", chosen_size, 1, 3) if scale.quick else ("lan", chosen_size, REPEATS_LARGE, CRASHES)]
    elif scale.quick:
        conditions = [(0.0, 0), (0.25, 0), (0.0, 4)]
        sizes = [(preset, 16, 1, 3) for preset in PRESETS]
    else:
        conditions = [*((loss, 0) for loss in LOSSES), *((0.0, stalled) for stalled in STALLED)]
        sizes = [
            *((preset, 32, REPEATS, CRASHES) for preset in PRESETS),
            ("lan", 128, REPEATS_LARGE, CRASHES),
        ]
    return [
        Case(preset, nodes, crash, loss, stalled, crashes, scale.seed + repeat)
        for preset, nodes, repeats, crashes in sizes
        for crash in CRASH_KINDS
        for loss, stalled in conditions
        if nodes <= 32 or (loss, stalled) in AT_LARGE
        for repeat in range(repeats)
    ]


def run(case: Case) -> Sequence[Row]:
    """Return a row for each crash, including false deaths since the previous one."""
    config = PRESETS[case.preset]()
    if case.crash != "connected":
        config = config.but(connections=0)
    line = Line(latency=LATENCIES[case.preset])
    leaves, accused = Leaves(), Accused()
    simulation = Simulation(case.seed, config, line=line, watchers=[leaves, accused])
    processes = start_nodes(simulation, case.nodes)
    join_all(simulation, processes, GROUP)
    make_whole(simulation)
    simulation.medium.line = line.but(loss=case.loss)
    stalling = processes[case.nodes - case.stalled :]
    for process in stalling:
        simulation.after(simulation.random.uniform(0, STALL + RUN), _stall, simulation, process)
    healthy = processes[: case.nodes - case.stalled]
    return list(_crashes(case, simulation, leaves, accused, healthy, stalling))


def _crashes(
    case: Case,
    simulation: Simulation,
    leaves: Leaves,
    accused: Accused,
    healthy: list[Process],
    stalling: list[Process],
) -> Iterator[Row]:
    period, index = simulation.config.probe_period, case.nodes
    for crash in range(case.crashes):
        accused.restart()
        began = simulation.now
        simulation.advance(period * IDLE_PERIODS * simulation.random.uniform(0.5, 1.5))
        victim = simulation.random.choice(_known_members(healthy))
        healthy.remove(victim)
        # A node that has just started, or has declared the victim dead by mistake, has no leave to report.
        witnesses = [process for process in healthy if victim.host in process.node.state.views[GROUP]]
        found = follow_crash(
            simulation,
            victim,
            witnesses,
            leaves,
            silent=case.crash == "machine",
            within=LIMIT_PERIODS * period,
        )
        yield {
            **asdict(case),
            "crash_number": crash,
            **found._asdict(),
            "false_healthy": sum(process not in stalling for process in accused.dead.values()),
            "false_stalled": sum(process in stalling for process in accused.dead.values()),
            "node_hours": (simulation.now - began) * (case.nodes - 1) / 3600,
        }
        replacement = simulation.start(address_of(index), seeds=[address_of(0)])
        join_all(simulation, [replacement], GROUP)
        healthy.append(replacement)
        index += 1


def _known_members(healthy: Sequence[Process]) -> list[Process]:
    """Return the nodes whose members the seed knows, apart from the seed itself.

    Under heavy loss, a replacement can still be starting, and nobody would report its crash.
    """
    seed, *others = healthy
    return [process for process in others if process.host in seed.node.state.views[GROUP]]


def _stall(simulation: Simulation, process: Process) -> None:
    simulation.pause(process)
    simulation.after(STALL, _resume, simulation, process)


def _resume(simulation: Simulation, process: Process) -> None:
    simulation.resume(process)
    simulation.after(RUN, _stall, simulation, process)


def tables(rows: Sequence[Row]) -> Sequence[Table]:
    """Tabulate detection times without other faults, under packet loss and with stalls."""
    fault_free = [row for row in rows if not row["loss"] and not row["stalled"]]
    return [
        Table(
            "Detection: seconds from a crash to the last callback, with no other faults",
            ("preset", "nodes", "crash", "crashes", "first: p50", "last: min", "p50", "p99", "max"),
            tuple(
                (preset, nodes, CRASH_KINDS[str(crash)], len(subset), _first(subset), *_last(subset))
                for (preset, nodes, crash), subset in grouped(fault_free, "preset", "nodes", "crash").items()
            ),
            "The first and last columns refer to the first and the last node that reports each crash.",
        ),
        _conditions(
            "Detection under packet loss",
            "loss",
            [row for row in rows if not row["stalled"]],
            "Loss applies to every datagram.",
        ),
        _conditions(
            f"Detection with members that stall for {STALL} s and run for {RUN} s",
            "stalled",
            [row for row in rows if not row["loss"]],
            "Callbacks on stalling members are excluded. If a stall exceeds the time allowed for a "
            "refutation (1.4 to 2.4 s with `lan`, 0.4 s with `local`), the member is considered dead until "
            "it resumes.",
        ),
    ]


def _conditions(title: str, condition: str, rows: Sequence[Row], note: str) -> Table:
    lines: list[tuple[Cell, ...]] = []
    for (preset, nodes, crash, value), subset in grouped(rows, "preset", "nodes", "crash", condition).items():
        expected = sum(numbers(subset, "nodes")) - len(subset) * (1 + number(subset[0], "stalled"))
        hours = sum(numbers(subset, "node_hours"))
        stalling = hours * number(subset[0], "stalled") / (number(subset[0], "nodes") - 1)
        false_stalling = sum(numbers(subset, "false_stalled")) / stalling if stalling else None
        lines.append(
            (
                preset,
                nodes,
                CRASH_KINDS[str(crash)],
                f"{float(str(value)):.0%}" if condition == "loss" else value,
                *_last(subset),
                int(sum(numbers(subset, "missed"))),
                f"{sum(numbers(subset, 'unconverged')) / expected:.1%}",
                sum(numbers(subset, "false_healthy")) / (hours - stalling),
                *([false_stalling] if condition == "stalled" else []),
            )
        )
    columns = (
        *("preset", "nodes", "crash", condition),
        *("last: min", "p50", "p99", "max", "missed", "unconverged"),
    )
    false_deaths = ("false deaths per hour of a healthy node", "of a stalling node")
    return Table(title, (*columns, *false_deaths[: 1 + (condition == "stalled")]), tuple(lines), note)


def _first(rows: Sequence[Row]) -> float | None:
    return quantile(numbers(rows, "first_s"), 0.5)


def _last(rows: Sequence[Row]) -> tuple[float | None, ...]:
    seconds = numbers(rows, "last_s")
    return tuple(quantile(seconds, fraction) for fraction in (0, 0.5, 0.99, 1))


def plot(rows: Sequence[Row], figure: Figure) -> str:
    """Plot median and maximum detection time, and false deaths, against loss."""
    left, right = figure.subplots(1, 2)
    lossy = [row for row in rows if not row["stalled"]]
    colours: dict[tuple[Cell, ...], str] = {}
    for (preset, nodes, crash), series in grouped(lossy, "preset", "nodes", "crash").items():
        colour = colours.setdefault((preset, nodes), f"C{len(colours)}")
        style = dict(zip(CRASH_KINDS, (":", "--", "-"), strict=True))[str(crash)]
        label = f"{preset}, {nodes} nodes: {CRASH_KINDS[str(crash)]}"
        losses, medians, worst, false_deaths = [], [], [], []
        for (loss,), subset in grouped(series, "loss").items():
            seconds = numbers(subset, "last_s")
            losses.append(100 * float(str(loss)))
            medians.append(quantile(seconds, 0.5) or nan)
            worst.append(quantile(seconds, 1) or nan)
            false_deaths.append(sum(numbers(subset, "false_healthy")) / sum(numbers(subset, "node_hours")))
        left.plot(losses, medians, style, color=colour, marker=".", label=label)
        left.fill_between(losses, medians, worst, color=colour, alpha=0.1, linewidth=0)
        right.plot(losses, false_deaths, style, color=colour, marker=".", label=label)
    left.set(
        xlabel="loss, %", ylabel="seconds to the last callback\n(median, shaded to the maximum)", yscale="log"
    )
    right.set(xlabel="loss, %", ylabel="false deaths per node-hour")
    top = max(1.0, right.get_ylim()[1])
    right.set_ylim(-0.05 * top, top)  # so that a line of zeros is visible
    medians_by_preset = (
        f"{shown(quantile(numbers(subset, 'last_s'), 0.5))} s with {preset}"
        for (preset,), subset in grouped(
            (row for row in lossy if row["crash"] == "machine"), "preset"
        ).items()
    )
    return (
        f"At up to {max(numbers(rows, 'loss')):.0%} loss, reporting a lost machine takes a median of "
        f"{', '.join(medians_by_preset)}"
    )


EXPERIMENT = Experiment(
    name="detection",
    title="Detection under packet loss and stalls",
    source="a cluster without other faults; python -m sims.peers measures other libraries",
    cases=cases,
    run=run,
    tables=tables,
    plot=plot,
    about="Processes (with or without TCP connections) or whole machines crash one at a time. The "
    "experiment measures the time to the last MemberLeftGroup event on a healthy node, and how often "
    "running nodes are declared dead.",
    own_options=(
        click.Option(
            ["--nodes"],
            type=click.IntRange(3),
            help="Run only `lan` at this size, without loss and at 5% loss.",
        ),
    ),
)

if __name__ == "__main__":
    main("detection")
