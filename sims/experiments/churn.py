"""Churn: convergence of one group under continuous changes, with and without deferring them.

Both variants request the same changes on the same nodes at the same times. Latency is measured from the
request, so it includes any deferral.
"""

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass
from random import Random
from statistics import mean, median
from typing import TYPE_CHECKING

from gossipgroups.config import Config
from gossipgroups.formatting.tables import Cell, shown
from gossipgroups.protocol.groups.rules import Create, Join, Leave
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

GROUP = "workers"
CAPABILITIES = b"\x80"
CONFIG = Config.lan()
RATES = (0.5, 1.0, 2.0, 5.0, 10.0, 20.0, 50.0, 100.0)
"""Cluster-wide changes per second."""
HOLD_BACK = 1.0
"""Maximum time that a node defers a change while earlier ones converge."""
POLL_INTERVAL = 0.01
"""Seconds between convergence checks while a change is deferred."""
WARM_UP = 5.0
"""Seconds between cluster startup and the first change."""
DRAIN = CONFIG.convergence_deadline + 2.0
"""Seconds to wait after the last change, so that even late events are delivered."""
BOOT_LIMIT = 60.0


@dataclass(frozen=True, slots=True)
class Case:
    """One cluster at one change rate."""

    nodes: int
    loss: float
    rate: float
    hold_back: float
    """Maximum deferral in seconds; 0 disables it."""
    seconds: float
    """Duration of the churn."""
    seed: int


class Member:
    """An application that alternately joins and leaves the group."""

    def __init__(
        self, name: str, process: Process, simulation: Simulation, changes: Changes, hold_back: float
    ) -> None:
        self._name = name
        self._process = process
        self._simulation = simulation
        self._changes = changes
        self._hold_back = hold_back
        self._inside = False
        self._requests: deque[float] = deque()

    def request(self) -> None:
        """Request the next change, submitting it once any deferral ends."""
        self._requests.append(self._simulation.now)
        if len(self._requests) == 1:
            self._resume()

    def _resume(self) -> None:
        while self._requests:
            wanted_at = self._requests[0]
            settling = not self._process.node._convergence.has_converged(GROUP)
            if settling and self._simulation.now < wanted_at + self._hold_back:
                self._simulation.after(POLL_INTERVAL, self._resume)
                return
            self._requests.popleft()
            command = Leave(GROUP, self._name) if self._inside else Join(GROUP, self._name, CAPABILITIES)
            self._inside = not self._inside
            self._changes.submit(self._process, command, wanted_at)


def cases(scale: Scale) -> list[Case]:
    """Return cases with and without deferral, busiest first."""
    sizes = (32,) if scale.quick else (128, 32)
    rates = (1.0, 10.0, 100.0) if scale.quick else RATES
    enough, shortest, longest = (40, 2.0, 10.0) if scale.quick else (240, 5.0, 40.0)
    one_run = [
        Case(nodes, loss, rate, hold_back, min(longest, max(shortest, enough / rate)), scale.seed)
        for nodes in sizes
        for rate in reversed(rates)
        for loss in (0.0, 0.05)
        for hold_back in (0.0, HOLD_BACK)
    ]
    return repeated(one_run, scale)


def run(case: Case) -> list[Row]:
    """Run one case and return its row."""
    changes = Changes(GROUP)
    simulation = Simulation(case.seed, CONFIG, watchers=[changes])
    processes = [simulation.start(address_of(0))]
    simulation.advance(1.0)
    simulation.submit(processes[0], Create(GROUP))
    seeds = (address_of(0),)
    processes += [simulation.start(address_of(index), seeds=seeds) for index in range(1, case.nodes)]
    simulation.medium.line = Line(loss=case.loss)
    simulation.advance(WARM_UP)
    if any(len(process.node.state.live) != case.nodes for process in processes):
        raise RuntimeError(f"{case}: the nodes did not discover each other within {WARM_UP:g} s")
    members = [
        Member(f"member-{index}", process, simulation, changes, case.hold_back)
        for index, process in enumerate(processes)
    ]
    began, sent, size = simulation.now, simulation.sent, simulation.sent_bytes
    rng = Random(case.seed)
    at = began
    while (at := at + rng.expovariate(case.rate)) < began + case.seconds:
        simulation.at(at, members[rng.randrange(case.nodes)].request)
    simulation.advance(case.seconds)
    sent, size = simulation.sent - sent, simulation.sent_bytes - size
    simulation.advance(DRAIN)
    delays = [change.reported_at - change.wanted_at for change in changes.changes if not change.waiting_for]
    deferrals = [change.submitted_at - change.wanted_at for change in changes.changes]
    events = changes.converged + changes.unconverged
    return [
        {
            "nodes": case.nodes,
            "loss": f"{case.loss:.0%}",
            "rate": case.rate,
            "hold_back": case.hold_back,
            "seed": case.seed,
            "changes": len(changes.changes),
            "untold": sum(change.waiting_for > 0 for change in changes.changes),
            "p50_s": quantile(delays, 0.50),
            "p99_s": quantile(delays, 0.99),
            "longest_s": quantile(delays, 1),
            "held_s": mean(deferrals),
            "events": events,
            "unconverged": changes.unconverged,
            "bytes": (size + sent * HEADER_BYTES) / case.nodes / case.seconds,
            "datagrams": sent / case.nodes / case.seconds,
        }
    ]


def tables(rows: Sequence[Row]) -> list[Table]:
    """Compare immediate and deferred submission at each rate."""
    conditions = grouped(sorted(rows, key=_order), "nodes", "loss", "rate")
    return [
        Table(
            "Continuous changes to one group, immediate and deferred",
            (
                "nodes",
                "loss",
                "changes per second",
                "changes",
                "p50, ms",
                "deferred",
                "p99, ms",
                "deferred ",
                "unconverged, %",
                "deferred  ",
                "KB/s per node",
                "deferred   ",
            ),
            tuple((*condition, *_compare(subset)) for condition, subset in conditions.items()),
            "Latency is the time from requesting a change until the last node reports it. In the deferred "
            "variant, a node submits its next change once the group has converged locally, or after "
            f"{HOLD_BACK:g} s.{explain_ranges(rows)}",
        )
    ]


def _compare(rows: Sequence[Row]) -> tuple[Cell, ...]:
    """Return one condition's figures, each first for immediate and then for deferred submission."""
    variants = list(grouped(rows, "hold_back").values())
    return (
        round(median(numbers(rows, "changes"))),
        *(ranged(_ms(row, "p50_s") for row in runs) for runs in variants),
        *(ranged(_ms(row, "p99_s") for row in runs) for runs in variants),
        *(ranged(map(_share, runs)) for runs in variants),
        *(ranged(number(row, "bytes") / 1000 for row in runs) for runs in variants),
    )


def plot(rows: Sequence[Row], figure: Figure) -> str:
    """Plot p99 latency and the fraction of unconverged events against the change rate."""
    delays, fractions = figure.subplots(1, 2)
    lines: dict[tuple[Cell, ...], list[Row]] = {}
    for row in sorted(rows, key=lambda row: number(row, "rate")):
        lines.setdefault((row["nodes"], row["loss"], row["hold_back"]), []).append(row)
    colours: dict[tuple[Cell, Cell], str] = {}
    for (nodes, loss, hold_back), subset in lines.items():
        label = f"{nodes} nodes, {loss} loss" + (", deferred" if hold_back else "")
        by_rate = list(grouped(subset, "rate").values())
        rates = [number(runs[0], "rate") for runs in by_rate]
        style = colours.setdefault((nodes, loss), f"C{len(colours)}") + ("x--" if hold_back else "o-")
        delays.plot(rates, [1000 * median(numbers(runs, "p99_s")) for runs in by_rate], style, label=label)
        fractions.plot(rates, [median(map(_share, runs)) for runs in by_rate], style, label=label)
    delays.set(xlabel="changes per second", ylabel="p99 to last callback, ms", xscale="log", yscale="log")
    fractions.set(xlabel="changes per second", ylabel="unconverged events, %", xscale="log")
    for axes in (delays, fractions):
        axes.grid(alpha=0.3)
    immediate = [row for row in rows if not row["hold_back"]]
    unconverged, events = (int(sum(numbers(immediate, column))) for column in ("unconverged", "events"))
    return (
        f"At up to {max(numbers(rows, 'rate')):g} changes a second without deferral, the p99 is at most "
        f"{shown(max(numbers(immediate, 'p99_s'), default=None))} s, and {unconverged:,} of {events:,} "
        "events are unconverged"
    )


def _order(row: Row) -> tuple[float, str, float, float]:
    return number(row, "nodes"), str(row["loss"]), number(row, "rate"), number(row, "hold_back")


def _ms(row: Row, column: str) -> float:
    return 1000 * number(row, column)


def _share(row: Row) -> float:
    return 100 * number(row, "unconverged") / max(1, number(row, "events"))


EXPERIMENT = Experiment(
    name="churn",
    title="Continuous churn: does a group converge, and does deferring changes help?",
    source="gossipgroups with and without deferral, since no other library reports convergence",
    cases=cases,
    run=run,
    tables=tables,
    plot=plot,
    about="Random nodes join and leave one group at a given rate. Latency runs from the request until the "
    "last node reports the change. A deferred change waits for the group to converge on its node.",
    own_options=(RUNS,),
)

if __name__ == "__main__":
    main("churn")
