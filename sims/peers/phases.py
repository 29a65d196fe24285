"""The phases of a run. All clusters are up throughout, so that they are measured under the same conditions.

To add a row, give the adapters a method, time it with `Cluster.latency` in a new phase, and list the samples'
key in `report.METRICS`.
"""

import random
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from dataclasses import dataclass
from functools import partial

import trio

from sims.peers import usage
from sims.peers.cluster import Cluster, open_cluster
from sims.peers.hosts import Links
from sims.peers.systems import SUBJECT, System
from sims.peers.worker import EXEC, FORK
from sims.processes.progress import Progress

PROBE_PERIOD = 1.0
"""The default of all three systems, in seconds."""
HEAD_START = 1.0
"""Seconds that a cluster has the CPUs to itself after a fault. Slower detection only waits for timers."""

Samples = dict[str, dict[str, list[float]]]
"""Measurements by metric and system."""


@dataclass(frozen=True, slots=True)
class Options:
    """The extent of a run. Times are in seconds."""

    nodes: int
    rounds: int
    drain: float
    window: float
    holds: tuple[int, ...]
    limit: float
    phases: tuple[str, ...]
    isolated: bool
    """Whether each node has its own network namespace."""
    round_trip: float = 0.0
    loss: float = 0.0
    upload: float = 0.0
    runs: int = 1

    @property
    def links(self) -> Links:
        """The network between the hosts."""
        return Links(self.isolated, self.round_trip, self.loss)


class Bench:
    """Runs phases on a cluster of each system."""

    def __init__(self, clusters: list[Cluster], options: Options) -> None:
        self.samples: Samples = defaultdict(lambda: defaultdict(list))
        self._clusters = clusters
        self._options = options

    async def drain(self) -> None:
        """Wait until the rumours from startup have been sent."""
        await trio.sleep(self._options.drain)

    async def idle(self) -> None:
        """Sample each process's CPU time, traffic and memory."""
        counters: dict[str, Callable[[int], float]] = {"idle_cpu": usage.cpu_seconds}
        if self._options.isolated:
            counters["idle_bytes"] = usage.sent_bytes
        members = [(cluster, member.pid) for cluster in self._clusters for member in cluster.members]
        before = {(key, pid): read(pid) for key, read in counters.items() for _, pid in members}
        started_at = time.monotonic()
        await trio.sleep(self._options.window)
        seconds = time.monotonic() - started_at
        for key, read in counters.items():
            for cluster, pid in members:
                self._add(key, cluster, (read(pid) - before[key, pid]) / seconds)
        for cluster, pid in members:
            self._add("rss", cluster, usage.memory_mib(pid, "Rss"))
            self._add("pss", cluster, usage.memory_mib(pid, "Pss"))

    async def broadcast(self) -> None:
        """Time a broadcast in each cluster, at a random phase of its timers."""
        await trio.sleep(random.random() * PROBE_PERIOD)
        await self._staggered("broadcast", Cluster.broadcast, self._clusters)

    async def removal(self, key: str, remove: Callable[[Cluster], Awaitable[float]]) -> None:
        """Time the removal of a member from each cluster, and then the join of its replacement."""
        await trio.sleep(random.random() * PROBE_PERIOD)
        clusters = [cluster for cluster in self._clusters if key != "query" or cluster.system.has_queries]
        await self._staggered(key, remove, clusters)
        for cluster in clusters:
            await cluster.agree()
            if key == "query":  # all systems must have the same number of join samples
                await cluster.replace()
            else:
                await self._join(cluster)
        for cluster in clusters:
            await cluster.agree()

    async def start_cold(self) -> None:
        """Time new processes from their start. `EXEC` comes last, so that no forked worker remains."""
        for cluster in self._clusters:
            for start in (FORK, EXEC):
                call_seconds, latency = await cluster.restart_cold(start)
                self._add(f"{start}_call", cluster, call_seconds)
                self._add(start, cluster, latency)

    async def hold(self, seconds: int) -> None:
        """Hold the GIL in one application of each cluster."""
        await self._staggered("holds", lambda cluster: cluster.hold(seconds), self._clusters)

    async def measure_round_trip(self) -> None:
        """Check the delay of each cluster's relay."""
        for cluster in self._clusters:
            self._add("round_trip", cluster, await cluster.round_trip())

    async def congest(self) -> None:
        """Count the evictions of a member that uploads over a thin link, in each cluster."""
        await self._staggered(
            "congested", lambda cluster: cluster.congest(self._options.upload), self._clusters
        )

    async def _join(self, cluster: Cluster) -> None:
        """Time a replacement's join. The peers' nodes already run, so theirs count for both rows."""
        is_peer = cluster.system.adapter != SUBJECT
        if not is_peer:
            self._add("join_running", cluster, await cluster.visit())
        latency = await cluster.replace()
        for key in ("join", "join_running") if is_peer else ("join",):
            self._add(key, cluster, latency)

    async def _staggered(
        self, key: str, sample: Callable[[Cluster], Awaitable[float]], clusters: list[Cluster]
    ) -> None:
        """Take a sample from each cluster, overlapping those that outlast `HEAD_START`."""

        async def take(cluster: Cluster, done: trio.Event) -> None:
            self._add(key, cluster, await sample(cluster))
            done.set()

        async with trio.open_nursery() as nursery:
            for cluster in clusters:
                nursery.start_soon(take, cluster, done := trio.Event())
                with trio.move_on_after(HEAD_START):
                    await done.wait()

    def _add(self, key: str, cluster: Cluster, value: float) -> None:
        self.samples[key][cluster.system.name].append(float(value))


REMOVALS = {
    "leave": Cluster.stop,
    "kill": Cluster.kill,
    "query": Cluster.kill_and_query,
    "lost": Cluster.unplug,
}
PHASES = ("idle", "broadcast", *REMOVALS, "start", "holds", "congested")

Step = tuple[str, Callable[[Bench], Awaitable[None]]]
"""A description for the progress bar, and the work."""


def steps(options: Options) -> list[Step]:
    """Return the steps of a run. The last two kinds raise the detectors' timeouts for a while."""
    planned: list[Step] = [("drain", Bench.drain)] if {"idle", "broadcast"} & set(options.phases) else []
    if options.links.has_relay:
        planned.append(("round trip", Bench.measure_round_trip))
    if "idle" in options.phases:
        planned.append(("idle", Bench.idle))
    if "broadcast" in options.phases:
        planned += [(f"broadcast, round {number + 1}", Bench.broadcast) for number in range(options.rounds)]
    planned += [
        (f"{key}, round {number + 1}", partial(Bench.removal, key=key, remove=remove))
        for number in range(options.rounds)
        for key, remove in REMOVALS.items()
        if key in options.phases
    ]
    if "start" in options.phases:
        planned += [(f"start, round {number + 1}", Bench.start_cold) for number in range(options.rounds)]
    if "holds" in options.phases:
        planned += [(f"hold of {hold} s", partial(Bench.hold, seconds=hold)) for hold in options.holds]
    if "congested" in options.phases:
        planned.append(("congested member", Bench.congest))
    return planned


async def measure(systems: list[System], options: Options, progress: Progress) -> Samples:
    """Start the clusters, run all steps and return the samples."""
    async with AsyncExitStack() as stack:
        clusters = []
        for system in systems:
            progress.doing(f"starting {system.name}")
            opening = open_cluster(system, options.nodes, options.limit, options.links)
            clusters.append(await stack.enter_async_context(opening))
        bench = Bench(clusters, options)
        for description, step in steps(options):
            progress.doing(description)
            await step(bench)
            progress.step()
        return bench.samples
