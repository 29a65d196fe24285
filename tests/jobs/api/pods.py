"""Simulated pods whose shards take time to load and to clean up."""

from dataclasses import dataclass
from math import inf

import pytest_trio
import trio
from trio import current_time as now

import gossipgroups as gg
from sims.harness.coordinators import open_coordinators
from sims.harness.runs import Runs


@dataclass(eq=False, slots=True)
class Pod:
    name: str
    share: gg.Share | None
    load: float
    coordinator: gg.Coordinator | None = None
    exited: float = inf


class Pods:
    """Starts pods behind one service name, and records their runs."""

    def __init__(self, cluster):
        self.network = cluster.network
        self.runs = Runs()
        self.raises = lambda _name, _shard: False
        """Decides whether a shard raises at its start on the pod with this name."""
        self.config = gg.Config()
        self._cluster = cluster
        self._all = []

    async def start(self, count=12, *, load=2, cleanup=0, max_moves=None, **options):
        """Start a pod, by default with a `Share`, and return it when it has joined."""
        share = options.setdefault("share", gg.Share(needs_state=True, max_moves=max_moves, warn_after=15))
        pod, joined = Pod(f"p{len(self._all)}", share, load), trio.Event()
        self._all.append(pod)
        self._cluster.publish("service", (one.name for one in self._all if one.exited == inf))

        async def serve(shard):
            if self.raises(pod.name, shard):
                raise ValueError("injected")
            # Two waits, so that a pause leaves some of the cleanup undone.
            await self.runs.serve(pod.name, shard, load=pod.load, cleanup=[cleanup / 2] * 2)

        async def work(coordinator):
            await coordinator.join_group("g", create=True)
            pod.coordinator = coordinator
            joined.set()
            run = gg.run_keys if isinstance(count, gg.KeySet) else gg.run_shards
            await run(coordinator, "g", count, serve, **options)
            pod.exited = now()

        self._cluster.launch(pod.name, work, seeds=["service"], config=self.config)
        await joined.wait()
        return pod

    async def start_ready(self, number, *arguments, **options):
        pods = [await self.start(*arguments, **options) for _ in range(number)]
        await until(lambda: all(pod.share.is_ready for pod in pods))
        return pods

    def serving(self, *pods):
        """Return how many loaded shards each pod has."""
        return [
            sum(run.host == pod.name and run.loaded < run.cancelled == inf for run in self.runs)
            for pod in pods
        ]

    def fewest_served(self):
        """Return the lowest number of loaded shards after any cancellation."""
        times = [run.cancelled for run in self.runs if run.cancelled < inf]
        return min(sum(run.loaded <= time < run.cancelled for run in self.runs) for time in times)


async def until(condition, limit=40):
    with trio.fail_after(limit):
        while not condition():
            await trio.sleep(0.1)


@pytest_trio.trio_fixture
async def pods():
    async with open_coordinators(1, [f"p{number}" for number in range(12)]) as cluster:
        yield Pods(cluster)
