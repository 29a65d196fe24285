"""Floods: convergence while hosted members join and leave at a high rate.

Alternately, a new member joins on a random node and the oldest member leaves. Each change is timed from its
request until the last node's event, so that the time includes any batching.
"""

from collections import Counter, deque
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from typing import TYPE_CHECKING

from gossipgroups.events import Event, MemberJoinedGroup, MemberLeftGroup
from gossipgroups.formatting.tables import shown
from gossipgroups.protocol.convergence.operations import Outcome
from gossipgroups.protocol.groups.rules import Join, Leave
from gossipgroups.protocol.registers import encode_capabilities
from gossipgroups.testing.medium import Line
from sims.engine import Process, Simulation, Watcher
from sims.experiments.detection import LATENCIES
from sims.experiments.experiment import Experiment, Row, Scale, main
from sims.experiments.runs import RUNS, repeated
from sims.measures.cluster import make_whole, start_nodes
from sims.measures.quantile import quantile
from sims.measures.rows import number, numbers
from sims.tables import Table

if TYPE_CHECKING:
    from matplotlib.figure import Figure

LOSS = 0.01
CAPABILITIES = encode_capabilities({"skills": ["translate"]})


@dataclass(frozen=True, slots=True)
class Case:
    """One cluster at one rate of changes per second."""

    nodes: int
    members: int
    groups: int
    rate: int
    seconds: float
    seed: int


class _Delays(Watcher):
    """Times changes, which are keyed by their member and whether they are joins."""

    def __init__(self) -> None:
        self.requested_at: dict[tuple[str, bool], float] = {}
        self.seconds: dict[tuple[str, bool], float] = {}
        self.converged: Counter[tuple[str, bool]] = Counter()

    def began(self, simulation: Simulation) -> None:
        self._simulation = simulation

    def called(self, process: Process, events: Sequence[Event], outcomes: Sequence[Outcome]) -> None:
        for event in events:
            if isinstance(event, MemberJoinedGroup | MemberLeftGroup):
                change = event.member_id, isinstance(event, MemberJoinedGroup)
                self.seconds[change] = self._simulation.now - self.requested_at[change]
                self.converged[change] += event.converged


def cases(scale: Scale) -> list[Case]:
    """Return the cases. A full one lasts longer than the convergence deadline."""
    if scale.quick:
        return repeated([Case(4, 300, 1, 1000, 0.5, scale.seed)], scale)
    return repeated([Case(20, 10_000, 1, 1000, 11.0, scale.seed)], scale)


def run(case: Case) -> list[Row]:
    """Run one case and return its row."""
    simulation = Simulation(case.seed, line=Line(latency=LATENCIES["lan"], loss=LOSS))
    processes, random, delays = start_nodes(simulation, case.nodes), simulation.random, _Delays()
    hosted: deque[tuple[Process, Join]] = deque()

    def join(index: int) -> str:
        process = random.choice(processes)
        command = Join(f"agents-{index % case.groups}", f"agent-{index}", CAPABILITIES, create=True)
        simulation.submit(process, command)
        hosted.append((process, command))
        return command.member

    def leave() -> str:
        process, command = hosted.popleft()
        simulation.submit(process, Leave(command.group, command.member, own=True))
        return command.member

    make_whole(simulation)
    for index in range(case.members):
        join(index)
    make_whole(simulation)
    simulation.advance(3.0)
    simulation.watch(delays)
    changes, sent_bytes = round(case.rate * case.seconds), simulation.sent_bytes
    for index in range(changes):
        change = (leave(), False) if index % 2 else (join(case.members + index // 2), True)
        delays.requested_at[change] = simulation.now
        simulation.advance(random.expovariate(case.rate))
    make_whole(simulation)
    seconds = list(delays.seconds.values())
    return [
        {
            **asdict(case),
            "changes": changes,
            "unconverged": sum(delays.converged[change] < case.nodes for change in delays.requested_at),
            "p50_s": quantile(seconds, 0.5),
            "p99_s": quantile(seconds, 0.99),
            "longest_s": max(seconds),
            "bytes": (simulation.sent_bytes - sent_bytes) / changes / case.nodes,
        }
    ]


def tables(rows: Sequence[Row]) -> list[Table]:
    """Tabulate the delays and the traffic of each run."""
    headings = {
        "nodes": "nodes",
        "members": "members",
        "rate": "changes per second",
        "changes": "changes",
        "unconverged": "unconverged",
        "p50_s": "p50, s",
        "p99_s": "p99, s",
        "longest_s": "longest, s",
        "bytes": "bytes per change and node",
    }
    return [
        Table(
            f"Joins and leaves of hosted members in one group, at {LOSS:.0%} loss",
            tuple(headings.values()),
            tuple(tuple(row[column] for column in headings) for row in rows),
            "A change is unconverged unless every node reports it with converged=True.",
        )
    ]


def plot(rows: Sequence[Row], figure: Figure) -> str:
    """Plot the quantiles of each run's delays."""
    axes, names = figure.subplots(), ("p50", "p99", "longest")
    for index, row in enumerate(rows, 1):
        label = f"run {index}: {row['members']:,} members on {row['nodes']} nodes"
        axes.plot(names, [number(row, f"{name}_s") for name in names], "o-", label=label)
    axes.set(ylabel="time to the last event, s", ylim=(0, None))
    unconverged, changes = (int(sum(numbers(rows, column))) for column in ("unconverged", "changes"))
    return (
        f"At {max(numbers(rows, 'rate')):,} changes a second, {changes - unconverged:,} of {changes:,} "
        f"converge, with a p99 of {shown(max(numbers(rows, 'p99_s')))} s"
    )


EXPERIMENT = Experiment(
    name="floods",
    title="Floods of joins and leaves among hosted members",
    source="goal: at 1,000 changes a second, all converge, and 99 % within 1 s",
    cases=cases,
    run=run,
    tables=tables,
    plot=plot,
    about="Members of one large group join and leave on random nodes, at random times.",
    own_options=(RUNS,),
)

if __name__ == "__main__":
    main("floods")
