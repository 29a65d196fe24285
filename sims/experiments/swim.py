"""SWIM (Das, Gupta & Motivala, DSN 2002): load, detection time, dissemination and behaviour under loss.

Each part of the paper's evaluation is one kind of case. Every row has the columns `measure` and `value`.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from math import ceil, e
from statistics import mean, median
from typing import TYPE_CHECKING

from gossipgroups.config import Config
from gossipgroups.formatting.tables import shown
from gossipgroups.protocol.swim.parts import Part
from gossipgroups.testing.latency import Constant
from gossipgroups.testing.medium import CLEAR
from sims.engine import Simulation, Watcher, address_of
from sims.experiments.experiment import Experiment, Row, Scale, main
from sims.measures.cluster import start_nodes
from sims.measures.first_ping import FirstPing
from sims.measures.removals import Removals
from sims.tables import Table

if TYPE_CHECKING:
    from matplotlib.figure import Figure

SIZES = (6, 8, 16, 24, 32, 40, 48, 56)
"""The group sizes in the paper's figures."""
QUICK_SIZES = (6, 16, 32)
IDLE_PERIODS = 20
LOAD_PERIODS = 60
CRASHES = 40
"""Sequential crashes per run. Each machine restarts before the next crash."""
GIVE_UP_PERIODS = 60
MEMBERS = 17
"""Number of members that join sequentially under loss."""
LOSS = 0.1
"""Inbound loss rate at each member."""
BETWEEN_JOINS = 10
WATCHED_PERIODS = 500
IMMEDIATE = 1e-6
"""A suspicion multiplier that leaves no time to refute."""
TO_ALL = 8
"""A retransmit multiplier that sends each rumour 16 times, once to every other member."""
PERIOD = 1.0

PLAIN = Config.lan().but(
    connections=0,
    awareness_limit=0,
    confirmations=0,
    suspicion_max_factor=1.0,
    probe_timeout_min=Config.lan().probe_timeout,
    silent_timeout=1e8,
    stall_tolerance=1e8,
)
KINDS: dict[str, tuple[Config, frozenset[Part]]] = {
    "gossipgroups": (Config.lan().but(connections=0), frozenset()),
    "SWIM, with suspicion": (PLAIN, frozenset(Part)),
    "SWIM, without suspicion": (PLAIN.but(suspicion_multiplier=IMMEDIATE), frozenset(Part)),
    "basic": (
        PLAIN.but(suspicion_multiplier=IMMEDIATE, fanout=MEMBERS, retransmit_multiplier=TO_ALL),
        frozenset(Part),
    ),
}
"""Configurations for gossipgroups and for the paper's three detectors. `basic` broadcasts every change."""
PAPER_SIZES = {"SWIM, with suspicion": 12, "SWIM, without suspicion": 4, "basic": 2}


@dataclass(frozen=True, slots=True)
class Case:
    """One run."""

    part: str
    kind: str
    nodes: int
    seed: int


def _cluster(case: Case, *watchers: Watcher) -> Simulation:
    config, omit = KINDS[case.kind]
    simulation = Simulation(case.seed, config, watchers=watchers)
    start_nodes(simulation, case.nodes, omit)
    simulation.advance(IDLE_PERIODS * PERIOD)
    if any(len(process.node.state.live) != case.nodes for process in simulation.processes.values()):
        raise RuntimeError(f"{case}: the cluster did not converge within {IDLE_PERIODS} periods")
    return simulation


def _load(case: Case) -> Iterator[tuple[str, float]]:
    """Measure messages per member per period in an idle cluster, with and without 10% loss."""
    simulation = _cluster(case)
    for measure, loss in (("messages", 0.0), ("messages under loss", LOSS)):
        simulation.medium.line = simulation.medium.line.but(loss=loss)
        sent = simulation.sent
        simulation.advance(LOAD_PERIODS * PERIOD)
        yield measure, (simulation.sent - sent) / case.nodes / LOAD_PERIODS


def _detect(case: Case) -> Iterator[tuple[str, float]]:
    """Crash members one at a time, and measure the periods until the first ping, suspicion and death."""
    removals, first_ping = Removals(), FirstPing()
    simulation = _cluster(case, removals, first_ping)
    omit = KINDS[case.kind][1]
    for _ in range(CRASHES):
        simulation.advance(PERIOD * (5 + simulation.random.random()))
        victim = simulation.random.choice(list(simulation.processes.values()))
        removals.restart()
        first_ping.watch(victim.address)
        crashed = simulation.now
        simulation.crash(victim, silent=True)
        detected = simulation.advance_until(
            lambda: len(removals.removals) >= case.nodes - 1, GIVE_UP_PERIODS * PERIOD, every=PERIOD / 4
        )
        if not detected or first_ping.at is None:
            raise RuntimeError(f"{case}: some nodes did not detect a crash within {GIVE_UP_PERIODS} periods")
        deaths = [notice.time for notice in removals.removals]
        suspected = min((notice.time for notice in removals.suspicions), default=deaths[0])
        yield "first ping", (first_ping.at - crashed) / PERIOD
        yield "first ping, in whole periods", ceil((first_ping.at - crashed) / PERIOD)
        yield "first suspicion", (suspected - crashed) / PERIOD
        yield "first death", (deaths[0] - crashed) / PERIOD
        yield "spread", (median(deaths) - deaths[0]) / PERIOD
        yield "spread to the last", (max(deaths) - deaths[0]) / PERIOD
        seed = next(iter(simulation.processes))
        simulation.start(victim.address, seeds=[seed], omit=omit)


def _lossy(case: Case) -> Iterator[tuple[str, float]]:
    """Add members sequentially under 10% inbound loss, then track the group size."""
    config, omit = KINDS[case.kind]
    removals = Removals()
    simulation = Simulation(case.seed, config, watchers=[removals])
    for index in range(case.nodes):
        address = address_of(index)
        simulation.medium.ingress[address.host] = CLEAR.but(loss=LOSS, latency=Constant(0.0))
        simulation.start(address, seeds=[address_of(0)] if index else [], omit=omit)
        simulation.advance(BETWEEN_JOINS * PERIOD)
    removals.restart()
    for _ in range(WATCHED_PERIODS):
        simulation.advance(PERIOD)
        yield "size", median(len(process.node.state.live) for process in simulation.processes.values())
    # A false death of one member is noticed by each of the others.
    hours = case.nodes * (case.nodes - 1) * WATCHED_PERIODS * PERIOD / 3600
    yield "false removals per member and hour", len(removals.removals) / hours
    yield "suspicions per member and hour", len(removals.suspicions) / hours


UNTIL = (
    "first ping",
    "first ping, in whole periods",
    "first suspicion",
    "first death",
    "spread",
    "spread to the last",
)
PARTS: dict[str, Callable[[Case], Iterator[tuple[str, float]]]] = {
    "load": _load,
    "detect": _detect,
    "lossy": _lossy,
}


def cases(scale: Scale) -> list[Case]:
    """Return every size for the load and detection parts, and every variant for the loss part."""
    sizes = QUICK_SIZES if scale.quick else SIZES
    measured = ("gossipgroups", "SWIM, with suspicion")
    repeats = 1 if scale.quick else 4
    seeds = [scale.seed + number for number in range(repeats)]
    return [
        *(Case("load", kind, nodes, scale.seed) for kind in measured for nodes in sizes),
        *(Case("detect", kind, nodes, seed) for kind in measured for nodes in sizes for seed in seeds),
        *(Case("lossy", kind, MEMBERS, seed) for kind in KINDS for seed in seeds),
    ]


def run(case: Case) -> list[Row]:
    """Return one row per measurement."""
    same: Row = {"part": case.part, "kind": case.kind, "nodes": case.nodes, "seed": case.seed}
    return [{**same, "measure": measure, "value": value} for measure, value in PARTS[case.part](case)]


def _values(rows: Sequence[Row], **wanted: str | int) -> list[float]:
    return [
        float(row["value"] or 0) for row in rows if all(row[key] == value for key, value in wanted.items())
    ]


def _sizes(rows: Sequence[Row]) -> list[int]:
    return sorted({int(row["nodes"] or 0) for row in rows if row["part"] == "load"})


def tables(rows: Sequence[Row]) -> list[Table]:
    """Tabulate load, detection and loss alongside the paper's results."""
    sizes = _sizes(rows)
    ours, plain = "gossipgroups", "SWIM, with suspicion"
    load = Table(
        "Messages sent per member per period",
        (
            "n",
            "gossipgroups",
            "plain SWIM",
            "paper",
            f"gossipgroups, {LOSS:.0%} loss",
            f"plain SWIM, {LOSS:.0%} loss",
        ),
        tuple(
            (
                n,
                *(mean(_values(rows, nodes=n, kind=kind, measure="messages")) for kind in (ours, plain)),
                2.0,
                *(
                    mean(_values(rows, nodes=n, kind=kind, measure="messages under loss"))
                    for kind in (ours, plain)
                ),
            )
            for n in sizes
        ),
        "The paper counts one ping and one ack; indirect probes and gossip are additional.",
    )
    paper = {"first ping, in whole periods": e / (e - 1)}
    crashes = len(_values(rows, kind=ours, measure="first death"))
    detection = Table(
        f"Mean probe periods after a crash, over {crashes:,} crashes, n = {sizes[0]} … {sizes[-1]}",
        ("until", "gossipgroups", "plain SWIM", "paper"),
        tuple(
            (
                measure,
                *(mean(_values(rows, part="detect", kind=kind, measure=measure)) for kind in (ours, plain)),
                paper.get(measure),
            )
            for measure in UNTIL
        ),
        "The paper's e/(e − 1) is the expected number of periods until the first ping, with random targets. "
        "Spread is the time from the first declaration of death until the median node, or the last node, "
        "learns of it.",
    )
    lossy = Table(
        f"Group size with {MEMBERS} members and {LOSS:.0%} inbound loss",
        (
            "kind",
            "median size",
            "smallest",
            "paper",
            "false removals per member·h",
            "suspicions per member·h",
        ),
        tuple(
            (
                kind,
                median(_values(rows, kind=kind, measure="size")),
                min(_values(rows, kind=kind, measure="size")),
                PAPER_SIZES.get(kind),
                mean(_values(rows, kind=kind, measure="false removals per member and hour")),
                mean(_values(rows, kind=kind, measure="suspicions per member and hour")),
            )
            for kind in KINDS
            if _values(rows, kind=kind, measure="size")  # --max-nodes may exclude these runs
        ),
        "In the paper, a member that is declared dead stays out; here it refutes and rejoins. Removals and "
        "suspicions are averages per observer.",
    )
    return [load, detection, lossy]


PLOTTED = {
    "SWIM, with suspicion": ("plain SWIM, with suspicion", "C1s-"),
    "gossipgroups": ("gossipgroups", "C0.--"),
}
PANELS = {
    "messages": ("load", "messages per member and period", 2.0),
    "first ping, in whole periods": (
        "detection",
        "whole periods from a crash to its first ping",
        e / (e - 1),
    ),
    "first death": ("declaration of death", "periods from a crash to the first declaration", None),
    "spread to the last": ("dissemination", "periods from the first declaration to the last", None),
}
"""The title, the unit and the paper's prediction of each plotted measure."""


def plot(rows: Sequence[Row], figure: Figure) -> str:
    """Plot load, detection time and dissemination time against group size."""
    sizes = _sizes(rows)
    for ax, (measure, (title, unit, paper)) in zip(
        figure.subplots(1, len(PANELS)), PANELS.items(), strict=True
    ):
        for kind, (label, style) in PLOTTED.items():
            means = [mean(_values(rows, kind=kind, measure=measure, nodes=size)) for size in sizes]
            ax.plot(sizes, means, style, label=label)
        if paper is not None:
            ax.axhline(paper, linestyle=":", color="black", label="predicted by the paper")
        ax.set(title=title, xlabel="members", ylabel=unit, xticks=sizes, ylim=(0, 1.15 * ax.get_ylim()[1]))
    load, plain = (
        shown(mean(_values(rows, kind="SWIM, with suspicion", measure=measure)))
        for measure in list(PANELS)[:2]
    )
    theirs, ours = (shown(mean(_values(rows, kind=kind, measure="first death"))) for kind in PLOTTED)
    return (
        f"Plain SWIM sends {load} messages per probe period (paper: 2), and pings a crashed member after "
        f"{plain} periods (paper: {e / (e - 1):.2f}). It declares the death after {theirs} periods, "
        f"and gossipgroups after {ours}"
    )


EXPERIMENT = Experiment(
    "swim",
    "SWIM: load, detection, dissemination and behaviour under loss",
    "Das, Gupta & Motivala, SWIM: Scalable Weakly-consistent Infection-style Process Group Membership "
    "Protocol, DSN 2002",
    cases,
    run,
    tables,
    plot,
    "Groups have 6 to 56 members. Entire machines crash, so closed ports do not aid detection. The "
    "parameters are those of the lan preset, with a period of 1 s instead of the paper's 2 s.",
)

if __name__ == "__main__":
    main("swim")
