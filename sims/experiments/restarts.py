"""Restarts: the cost and correctness of restarting a process in a cluster with many tombstones.

A cluster keeps tombstones of nodes, groups and memberships for a day. Sending them all to each new process
would make restarts slow and expensive, and the process might start with an incomplete list of groups.

Coordinators use the public API on a simulated network. One of them, the worker, is repeatedly killed and
restarted with the same address and member id.
"""

import gc
import time
from collections.abc import Sequence
from dataclasses import asdict, dataclass, field
from random import Random
from statistics import fmean, median
from typing import TYPE_CHECKING, NamedTuple

import click
import trio
from trio.testing import MockClock

from gossipgroups import Coordinator, GossipError, open_coordinator
from gossipgroups.formatting.tables import Cell, Table, shown
from gossipgroups.protocol.registers import decode_register
from gossipgroups.testing import Line, SimulatedNetwork
from sims.experiments.detection import LATENCIES
from sims.experiments.experiment import Experiment, Row, Scale, main
from sims.measures.gone import KINDS, remember
from sims.measures.rows import grouped, numbers

if TYPE_CHECKING:
    from matplotlib.figure import Figure

HOSTS = ("one", "two", "three", "four", "five")
"""The permanent hosts. Each joins `GROUP` and a private group."""
WORKER = "worker"
"""The member id and host name of the restarted process."""
GROUP = "all"
BIND = "0.0.0.0:7946"
DOWN = (0.1, 2.0)
"""Range of downtime between a crash and the restart."""
WATCHED = 15.0
"""Delay after the join before checking that the member is in every view."""
REST = 15.0
"""Duration of the idle baseline."""

RESTARTS = 20
TOMBSTONES = (
    ("crash-loop", 0),
    *(("crash-loop", number) for number in (1_000, 10_000, 86_400)),
    *(("machines", number) for number in (10_000, 86_400)),
    ("groups", 10_000),
    ("memberships", 10_000),
)
"""Tombstone kinds and counts. 86,400 corresponds to one restart per second for a day."""
QUICK_RESTARTS = 3
QUICK_TOMBSTONES = (("crash-loop", 0), ("crash-loop", 1_000), ("groups", 1_000), ("memberships", 1_000))
LABELS = {
    "crash-loop": "dead nodes of a crash loop",
    "machines": "dead machines",
    "groups": "deleted groups",
    "memberships": "old memberships of the worker",
}


@dataclass(frozen=True, slots=True)
class Case:
    """One cluster."""

    gone: str
    """The tombstone kind, a key of `KINDS`."""
    number: int
    restarts: int
    seed: int


def cases(scale: Scale) -> Sequence[Case]:
    """Return the requested cases, or one per tombstone kind and count by default."""
    amid = scale.options.get("amid") or (QUICK_TOMBSTONES if scale.quick else TOMBSTONES)
    restarts = scale.options.get("restarts") or (QUICK_RESTARTS if scale.quick else RESTARTS)
    return [Case(gone, number, restarts, scale.seed) for gone, number in amid]


def run(case: Case) -> Sequence[Row]:
    """Return a row for each restart."""
    return trio.run(_run, case, clock=MockClock(autojump_threshold=0))


async def _run(case: Case) -> Sequence[Row]:
    random = Random(case.seed)
    line = Line(latency=LATENCIES["lan"])
    with SimulatedNetwork(case.seed, hosts=[*HOSTS, WORKER], line=line) as network:
        async with trio.open_nursery() as nursery:
            live = [await nursery.start(network.run, host, _stay, host) for host in HOSTS]
            cluster = _Cluster(network, nursery, live)
            await cluster.start_worker()
            await trio.sleep(REST)
            gone = KINDS[case.gone](case.number, WORKER, network.address(WORKER), random)
            remember(cluster.running, list(gone))
            await trio.sleep(REST)
            before = cluster.spent()
            await trio.sleep(REST)
            baseline = cluster.spent() - before
            rows = [
                {**asdict(case), "restart": number, **await _restart(cluster, baseline, random)}
                for number in range(case.restarts)
            ]
            nursery.cancel_scope.cancel()
    return rows


async def _stay(host: str, task_status: trio.TaskStatus[Coordinator]) -> None:
    """Run the coordinator of a permanent host."""
    async with open_coordinator(host, bind=BIND, seeds=HOSTS) as coordinator:
        for group in (GROUP, _own(host)):
            await coordinator.join_group(group, create=True)
        task_status.started(coordinator)
        await trio.sleep_forever()


def _own(host: str) -> str:
    """Return the name of the host's private group."""
    return f"only {host}"


async def _restart(cluster: _Cluster, baseline: _Spent, random: Random) -> Row:
    # Mimic a new process, which has an empty register cache and no garbage to collect.
    decode_register.cache_clear()
    gc.collect()
    cluster.crash_worker()
    before = cluster.spent()
    await trio.sleep(random.uniform(*DOWN))
    start = await cluster.start_worker()
    await trio.sleep(WATCHED)
    spent = cluster.spent() - before
    fraction = spent.seconds / baseline.seconds
    return {
        "whole": int(start.is_whole),
        "refused": start.refused,
        "kept": int(cluster.all_list_worker()),
        "processor_ms": 1000 * (spent.processor - fraction * baseline.processor),
        "bytes": spent.size - fraction * baseline.size,
        "datagrams": spent.datagrams - fraction * baseline.datagrams,
        "open_s": start.open_s,
        "join_s": start.join_s,
    }


class _Spent(NamedTuple):
    """Total resource use of all processes. Elapsed time is virtual, but CPU time is real."""

    seconds: float
    processor: float
    datagrams: int
    size: int

    def __sub__(self, other: _Spent) -> _Spent:
        return _Spent(
            self.seconds - other.seconds,
            self.processor - other.processor,
            self.datagrams - other.datagrams,
            self.size - other.size,
        )


@dataclass(slots=True)
class _Start:
    """The outcome of one worker start. Times are relative to the start."""

    began: float = field(default_factory=trio.current_time)
    open_s: float = 0.0
    """When `open_coordinator` returned."""
    is_whole: bool = False
    """Whether its view was complete at that point."""
    join_s: float = 0.0
    """When `join_group` returned or raised."""
    refused: str | None = None
    """The reason why `join_group` failed, if it did."""


class _Cluster:
    """The permanent coordinators and the worker."""

    def __init__(self, network: SimulatedNetwork, nursery: trio.Nursery, live: Sequence[Coordinator]) -> None:
        self._network = network
        self._nursery = nursery
        self._live = live
        self._worker: Coordinator | None = None
        self._check_cpu = 0.0
        """CPU time spent checking the worker's view, which is excluded from the results."""

    @property
    def running(self) -> list[Coordinator]:
        """The running coordinators."""
        return [*self._live, *([self._worker] if self._worker else [])]

    def crash_worker(self) -> None:
        """Crash the worker without notifying its peers."""
        self._network.crash(WORKER)
        self._worker = None

    async def start_worker(self) -> _Start:
        """Start the worker and wait until its join succeeds or fails."""
        found: _Start = await self._nursery.start(self._network.run, WORKER, self._work)
        return found

    async def _work(self, task_status: trio.TaskStatus[_Start]) -> None:
        start = _Start()
        async with open_coordinator(WORKER, bind=BIND, seeds=HOSTS) as coordinator:
            self._worker = coordinator
            start.open_s = trio.current_time() - start.began
            start.is_whole = self._is_whole(coordinator)
            try:
                if not await coordinator.join_group(GROUP, create=True):
                    start.refused = "returned false"
            except GossipError as error:
                start.refused = type(error).__name__
            start.join_s = trio.current_time() - start.began
            task_status.started(start)
            await trio.sleep_forever()

    def _is_whole(self, coordinator: Coordinator) -> bool:
        """Return whether a coordinator lists exactly the existing nodes, groups and members.

        The worker is ignored, because its previous instance may not have been declared dead yet.
        """
        since = time.process_time()
        nodes = {node.name for node in coordinator.nodes() if node.status.live} - {WORKER}
        groups = {group: coordinator.get_members(group) - {WORKER} for group in coordinator.get_groups()}
        self._check_cpu += time.process_time() - since
        return nodes == set(HOSTS) and groups == {GROUP: set(HOSTS), **{_own(host): {host} for host in HOSTS}}

    def all_list_worker(self) -> bool:
        """Return whether every coordinator lists the worker's current instance in the group."""
        assert self._worker is not None
        try:
            holders = {peer.get_member_info(GROUP, WORKER).node_id for peer in self.running}
        except GossipError:
            return False
        return holders == {self._worker.node.node_id}

    def spent(self) -> _Spent:
        """Return the cumulative resource use of the running coordinators."""
        stats = [peer.stats() for peer in self.running]
        return _Spent(
            trio.current_time(),
            time.process_time() - self._check_cpu,
            sum(counters["sent"] for counters in stats),
            sum(counters["sent_bytes"] for counters in stats),
        )


def tables(rows: Sequence[Row]) -> Sequence[Table]:
    """Tabulate restarts by tombstone kind and count."""
    return [
        Table(
            "Cost of one restart, by number of tombstones",
            (
                *(
                    "tombstones",
                    "restarts",
                    "complete at start",
                    "refused",
                    "kept after 15 s",
                    "CPU ms",
                    "kB",
                ),
                *("datagrams", "s to open", "s to join"),
            ),
            tuple(
                (
                    _amid(gone, number),
                    len(subset),
                    int(sum(numbers(subset, "whole"))),
                    sum(row["refused"] is not None for row in subset),
                    int(sum(numbers(subset, "kept"))),
                    fmean(numbers(subset, "processor_ms")),
                    fmean(numbers(subset, "bytes")) / 1000,
                    *(fmean(numbers(subset, column)) for column in ("datagrams", "open_s", "join_s")),
                )
                for (gone, number), subset in grouped(rows, "gone", "number").items()
            ),
            "A start is complete if `open_coordinator` returned with all nodes, groups and members, refused "
            "if `join_group` raised or returned false, and kept if the member is in every view. The other "
            "columns are means. CPU time, kB and datagrams are totals for all six nodes until 15 s after "
            "the join, minus the idle baseline. Seconds are virtual and measured from process start.",
        )
    ]


def _amid(gone: Cell, number: Cell) -> str:
    return f"{number:,} {LABELS[str(gone)]}" if number else "none"


def plot(rows: Sequence[Row], figure: Figure) -> str:
    """Plot the CPU time of each restart."""
    ax = figure.subplots()
    for (gone, number), subset in grouped(rows, "gone", "number").items():
        ax.plot(numbers(subset, "restart"), numbers(subset, "processor_ms"), "o-", label=_amid(gone, number))
    ax.set(xlabel="restart", ylabel="CPU time of all nodes, ms", ylim=(0, None))
    ax.locator_params(axis="x", integer=True)
    return (
        f"Among up to {max(numbers(rows, 'number')):,} tombstones, {int(sum(numbers(rows, 'whole')))} of "
        f"{len(rows)} restarts have a complete view, and the median one costs "
        f"{shown(median(numbers(rows, 'processor_ms')))} ms of CPU time"
    )


EXPERIMENT = Experiment(
    name="restarts",
    title="Restarts in a cluster with many tombstones",
    source="a cluster without tombstones",
    cases=cases,
    run=run,
    tables=tables,
    plot=plot,
    about="Five coordinators run continuously while a sixth is killed and restarted with the same address "
    "and member id. All store many tombstones of nodes, groups or memberships. The experiment measures "
    "whether the sixth starts with a complete view, whether it can join, and the total cost of a restart.",
    own_options=(
        click.Option(
            ["--amid"],
            type=(click.Choice(list(KINDS)), click.IntRange(0)),
            multiple=True,
            metavar="KIND NUMBER",
            help=f"Run only this tombstone kind and count. Kinds: {', '.join(KINDS)}.",
        ),
        click.Option(["--restarts"], type=click.IntRange(1), help="Number of restarts in each case."),
    ),
)

if __name__ == "__main__":
    main("restarts")
