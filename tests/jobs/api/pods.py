"""Simulated pods whose shards take time to load and to clean up."""

from dataclasses import dataclass
from functools import partial
from math import inf

import pytest_trio
import trio
from trio import current_time as now

import gossipgroups as gg
from gossipgroups.testing import SimulatedNetwork


@dataclass(eq=False)
class Pod:
    name: str
    share: gg.Share | None
    load: float
    cleanup: float
    coordinator: gg.Coordinator | None = None
    exited: float = inf


@dataclass(eq=False)
class Run:
    pod: Pod
    shard: int
    loaded: float = inf
    cancelled: float = inf
    ended: float = inf


class Pods:
    """Starts pods behind one service name, and records their runs."""

    def __init__(self, network, nursery):
        self.network = network
        self.runs = []
        self._nursery = nursery
        self._all = []

    async def start(self, count=12, *, load=2, cleanup=0, max_moves=None, **options):
        """Start a pod, by default with a `Share`, and return it when it has joined."""
        share = options.setdefault("share", gg.Share(needs_state=True, max_moves=max_moves, warn_after=15))
        pod, joined = Pod(f"p{len(self._all)}", share, load, cleanup), trio.Event()
        self._all.append(pod)
        self.network.name(
            "service", *(self.network.address(one.name) for one in self._all if one.exited == inf)
        )

        async def main():
            async with gg.open_coordinator(pod.name, bind="0.0.0.0:7946", seeds=["service"]) as coordinator:
                await coordinator.join_group("g", create=True)
                pod.coordinator = coordinator
                joined.set()
                run = gg.run_keys if isinstance(count, gg.KeySet) else gg.run_shards
                await run(coordinator, "g", count, partial(self._serve, pod), **options)
                pod.exited = now()

        self._nursery.start_soon(self.network.run, pod.name, main)
        await joined.wait()
        return pod

    async def start_ready(self, number, *arguments, **options):
        pods = [await self.start(*arguments, **options) for _ in range(number)]
        await until(lambda: all(pod.share.is_ready for pod in pods))
        return pods

    def serving(self, *pods):
        """Return how many loaded shards each pod has."""
        return [
            sum(run.pod is pod and run.loaded < run.cancelled == inf for run in self.runs) for pod in pods
        ]

    def fewest_served(self):
        """Return the lowest number of loaded shards after any cancellation."""
        times = [run.cancelled for run in self.runs if run.cancelled < inf]
        return min(sum(run.loaded <= time < run.cancelled for run in self.runs) for time in times)

    async def _serve(self, pod, shard):
        self.runs.append(run := Run(pod, shard))
        try:
            await trio.sleep(pod.load)
            gg.share_state(None)
            run.loaded = now()
            await trio.sleep_forever()
        finally:
            run.cancelled = now()
            with trio.CancelScope(shield=True):
                for _ in range(2):  # so that a pause leaves some of it undone
                    await trio.sleep(pod.cleanup / 2)
            run.ended = now()


async def until(condition, limit=40):
    with trio.fail_after(limit):
        while not condition():
            await trio.sleep(0.1)


@pytest_trio.trio_fixture
async def pods():
    with SimulatedNetwork(seed=1, hosts=[f"p{number}" for number in range(12)]) as network:
        async with trio.open_nursery() as nursery:
            yield Pods(network, nursery)
            nursery.cancel_scope.cancel()
