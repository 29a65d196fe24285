"""The Rapid scenarios: cluster bootstrap, and faults injected into ten nodes.

A case fully determines its rows. Each row contains one value, so totals and time series fit in one file.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from statistics import median

from gossipgroups.config import Config
from gossipgroups.protocol.ids import Address
from gossipgroups.testing.medium import CLEAR
from sims.engine import Cost, Process, Simulation, address_of
from sims.experiments.experiment import Row
from sims.measures.cluster import join_all
from sims.measures.leaves import Leaves
from sims.measures.membership import Membership
from sims.measures.removals import Notice, Removals, between
from sims.measures.traffic import Traffic
from sims.measures.views import Views

HEAD_START = 10.0
"""Seconds that the seed runs alone, as in the paper."""
SPREADS = {"start": 0.0, "start over 10 s": 10.0}
"""Seconds over which start times are uniformly distributed; 0 for unlisted scenarios."""
BOOT_LIMIT = 120.0
CALM = 20.0
"""Seconds between startup and the fault, so that startup gossip has finished."""
AFTER_START = 30.0
"""Observation time after the last node starts."""
COST = Cost(turn=0.0005, received=0.0002, sent=0.00005)
"""CPU cost during startup, when datagrams are full of new registers."""
FAULTY = 10
GROUP = "workers"
LOSS = 0.8
FLIP = 20.0
"""Seconds between toggles of inbound traffic."""


@dataclass(frozen=True, slots=True)
class Case:
    """One run."""

    scenario: str
    nodes: int
    seed: int
    watched: float = 60.0
    """Observation time after the fault, in seconds."""
    faulty: int = FAULTY
    has_group: bool = False
    """Whether the seed and the faulty nodes join a group, so that its views can be counted."""


@dataclass(slots=True)
class Run:
    """A cluster under measurement."""

    case: Case
    simulation: Simulation
    membership: Membership
    removals: Removals
    traffic: Traffic
    leaves: Leaves
    views: Views
    processes: list[Process]

    @property
    def faulty(self) -> list[Process]:
        """The processes that suffer the fault, which never include the seed."""
        return self.processes[1 : 1 + self.case.faulty]


def crash(run: Run) -> None:
    """Crash the faulty nodes' machines simultaneously, so that they go silent."""
    for process in run.faulty:
        run.simulation.crash(process, silent=True)


def kill(run: Run) -> None:
    """Kill the faulty processes simultaneously, so that their hosts report closed ports."""
    for process in run.faulty:
        run.simulation.crash(process)


def flip(run: Run) -> None:
    """Alternately block and restore inbound traffic for 20 s."""
    simulation = run.simulation
    blackhole = CLEAR.but(loss=1.0)
    hosts = [process.host for process in run.faulty]

    def close() -> None:
        simulation.medium.ingress.update(dict.fromkeys(hosts, blackhole))
        simulation.after(FLIP, open_again)

    def open_again() -> None:
        for host in hosts:
            del simulation.medium.ingress[host]
        simulation.after(FLIP, close)

    close()


def lose_egress(run: Run) -> None:
    """Drop 80 % of the faulty nodes' outbound datagrams."""
    for process in run.faulty:
        run.simulation.medium.egress[process.host] = CLEAR.but(loss=LOSS)


def lose_ingress(run: Run) -> None:
    """Drop 80 % of the faulty nodes' inbound datagrams."""
    for process in run.faulty:
        run.simulation.medium.ingress[process.host] = CLEAR.but(loss=LOSS)


FAULTS: dict[str, Callable[[Run], None]] = {
    "machines crash": crash,
    "processes crash": kill,
    "ingress flips": flip,
    "egress loss": lose_egress,
    "ingress loss": lose_ingress,
}
"""Fault injectors by scenario."""


def run(case: Case) -> list[Row]:
    """Return the rows of one run."""
    state = _start(case)
    figures = _fault(state) if case.scenario in FAULTS else _started(state)
    return [
        {
            "scenario": case.scenario,
            "nodes": case.nodes,
            "seed": case.seed,
            "figure": name,
            "at": at,
            "value": value,
        }
        for name, at, value in figures
    ]


Figure = tuple[str, int | None, float | int | None]
"""A metric's name, its time in seconds (for time series only) and its value."""


def _start(case: Case) -> Run:
    membership, removals, traffic = Membership(case.seed), Removals(), Traffic()
    leaves, views = Leaves(), Views(GROUP)
    watchers = (membership, removals, traffic, leaves, views)
    simulation = Simulation(case.seed, Config.lan(), cost=COST, watchers=watchers)
    processes = [simulation.start(address_of(0))]
    simulation.advance(HEAD_START)
    membership.restart()
    spread = SPREADS.get(case.scenario, 0.0)
    for wait, index in sorted((simulation.random.random() * spread, index) for index in range(1, case.nodes)):
        simulation.advance_to(HEAD_START + wait)
        processes.append(simulation.start(address_of(index), seeds=(address_of(0),)))
    simulation.advance_until(
        lambda: all(history.size == case.nodes for history in membership.of()), within=BOOT_LIMIT, every=1.0
    )
    return Run(case, simulation, membership, removals, traffic, leaves, views, processes)


def _started(run: Run) -> Iterator[Figure]:
    """Yield the startup metrics."""
    simulation, membership = run.simulation, run.membership
    simulation.advance_to(max(simulation.now, HEAD_START + SPREADS[run.case.scenario]) + AFTER_START)
    sights = list(membership.of())
    complete = all(history.size == run.case.nodes for history in sights)
    yield (
        "all see all, s",
        None,
        max(history.changed_at for history in sights) - HEAD_START if complete else None,
    )
    yield (
        "all settled, s",
        None,
        max(history.settled_at for history in sights) - HEAD_START if complete else None,
    )
    yield "removals", None, len(run.removals.removals)
    yield from _views(run, frozenset())
    yield from _rates(run, HEAD_START, frozenset())
    yield from _series(run, frozenset())


def _fault(run: Run) -> Iterator[Figure]:
    """Inject the fault into an idle cluster and yield the metrics."""
    simulation, removals = run.simulation, run.removals
    if run.case.has_group:
        join_all(simulation, [run.processes[0], *run.faulty], GROUP)
    simulation.advance_to(float(int(simulation.now + CALM)))
    run.membership.restart()
    removals.restart()
    run.leaves.restart()
    run.views.restart()
    began = simulation.now
    addresses = {process.address for process in run.processes}
    faulty = {process.address for process in run.faulty}
    healthy = addresses - faulty
    FAULTS[run.case.scenario](run)
    simulation.advance(run.case.watched)

    gone = between(removals.removals, healthy, faulty)
    first = _first_of_each(gone)
    known_by_all = len(first) == len(healthy) * len(faulty)
    yield "first removal, s", None, gone[0].time - began if gone else None
    yield "all ten known to all, s", None, max(first.values()) - began if known_by_all else None
    yield "removals of each faulty", None, len(gone) / len(healthy) / len(faulty)
    yield "held live at the end", None, _considered_live(run, healthy, faulty)
    yield "suspicions of healthy", None, len(between(removals.suspicions, healthy, healthy))
    yield "false removals", None, len(between(removals.removals, healthy, healthy))
    yield "removals of healthy by faulty", None, len(between(removals.removals, faulty, healthy))
    if run.case.has_group:
        yield from _group_views(run, began, healthy)
    yield from _views(run, faulty)
    yield from _rates(run, began, faulty)
    yield from _series(run, faulty)


def _first_of_each(notices: list[Notice]) -> dict[tuple[Address, Address], float]:
    """Return when each observer first removed each subject."""
    first: dict[tuple[Address, Address], float] = {}
    for time, observer, subject in notices:
        first.setdefault((observer, subject), time)
    return first


def _considered_live(run: Run, healthy: set[Address], faulty: set[Address]) -> float:
    """Return the fraction of faulty nodes that healthy nodes consider live."""
    live = sum(
        register.status.live
        for process in run.processes
        if process.address in healthy
        for register in process.node.state.replica.nodes.values()
        if register.address in faulty
    )
    return live / len(healthy) / len(faulty)


def _group_views(run: Run, since: float, healthy: set[Address]) -> Iterator[Figure]:
    """Yield how healthy nodes reported the leaves."""
    observers = [process for process in run.processes if process.address in healthy]
    times = [
        [time for member in run.faulty for time in run.leaves.times([observer], member.host)]
        for observer in observers
    ]
    is_complete = all(len(reported) == len(run.faulty) for reported in times)
    views = [len(run.views.times[observer]) for observer in observers]
    yield "last leave, s", None, max(map(max, times)) - since if is_complete else None
    yield "views with leaves, median", None, median(views)
    yield "views with leaves, max", None, max(views)
    yield "batches of leaves, max", None, max(len(set(reported)) for reported in times)
    yield (
        "unconverged leaves",
        None,
        sum(observer.address in healthy for observer, _ in run.leaves.unconverged),
    )


def _views(run: Run, faulty: set[Address] | frozenset[Address]) -> Iterator[Figure]:
    membership = run.membership
    all_nodes = set(membership.sights)
    yield "sizes shown", None, membership.sizes(faulty)
    yield "sizes logged", None, membership.logged(faulty)
    yield "settled views", None, membership.settled(faulty)
    yield "settled views at the faulty", None, membership.settled(all_nodes - faulty)
    yield "told unsettled", None, sum(history.unconverged for history in membership.of(faulty))


def _rates(run: Run, since: float, faulty: set[Address] | frozenset[Address]) -> Iterator[Figure]:
    for direction, rate in zip(
        ("received", "sent"), run.traffic.rates(int(since), int(run.simulation.now), faulty), strict=True
    ):
        for name, value in zip(("mean", "p99", "max"), rate, strict=True):
            yield f"{direction} {name}, KB/s", None, value


def _series(run: Run, faulty: set[Address] | frozenset[Address]) -> Iterator[Figure]:
    """Yield the cluster sizes logged by healthy nodes in each second."""
    for second, logged in enumerate(run.membership.log):
        sizes = [size for address, size in logged if address not in faulty]
        if sizes:
            yield "smallest size", second, min(sizes)
            yield "median size", second, median(sizes)
            yield "largest size", second, max(sizes)
