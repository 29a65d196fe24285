"""Background churn during attacks: leaves, joins and occasional process kills.

Each change reaches every node before the next starts, so any missing or unexpected callback can be attributed
to the attack.
"""

import random
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import trio

from gossipgroups.config import PRESETS
from sims.hostile.figures import Rounds
from sims.hostile.scene import Scene
from sims.processes.cluster import WORKER_TIMEOUT, WorkerProcess
from sims.processes.group import NAMES, changed

FLOODED = NAMES[0]
"""The flood target, which is never killed."""


class Churn:
    """Drives membership changes and kills in one cluster, and records their latency."""

    def __init__(self, scene: Scene) -> None:
        self._scene = scene
        self._cluster = scene.cluster
        self.join = Rounds()
        self.leave = Rounds()
        self.kill = Rounds()
        self.memory: dict[str, int] = {}
        """Baseline RSS of each process, in KiB."""
        self.growth: dict[str, int] = {}
        """Peak growth of each process over its baseline, in KiB."""

    @asynccontextmanager
    async def running(self, victim: str | None = None) -> AsyncIterator[trio.Event]:
        """Run churn in the background. The yielded event is set once the killed victim has rejoined."""
        ending, back = trio.Event(), trio.Event()

        async def live() -> None:
            if victim is not None:
                await self._kill(victim)
            back.set()
            while True:
                await self._round(random.choice(NAMES))
                if ending.is_set():
                    return

        async with trio.open_nursery() as nursery:
            nursery.start_soon(live)
            yield back
            ending.set()

    async def close(self, name: str) -> WorkerProcess:
        """Stop a coordinator gracefully and return its now idle worker."""
        others = [other for other in NAMES if other != name]
        change = self._cluster.ledger.expect("left", name, others, {name})
        await self._cluster.request(name, "close", within=WORKER_TIMEOUT)
        await self._cluster.ledger.outcome(change, self._scene.options.limit)
        self.leave.missed += len(change.pending)
        return self._cluster.worker_of.pop(name)

    async def open(self, name: str, worker: WorkerProcess) -> None:
        """Reopen a coordinator at its previous address and join the group."""
        scene = self._scene
        seeds = [scene.binds[random.choice([other for other in self._cluster.worker_of if other != name])]]
        if scene.relay is not None:
            seeds.append(str(scene.relay.address))  # so that its traffic is recorded
        keys = "plain" if scene.path is None else str(scene.path)
        await self._cluster.open(worker, [name], seeds, WORKER_TIMEOUT, bind=scene.binds[name], keys=keys)
        await self._cluster.observe([name])
        change, _ = await changed(self._cluster, "joined", name, NAMES, "join", scene.options.limit)
        self.join.missed += len(change.pending)

    async def sample_memory(self) -> None:
        """Record each process's memory growth over its baseline."""
        for name, worker in self._cluster.worker_of.items():
            rss = (await worker.request("memory", within=WORKER_TIMEOUT))["rss"]
            if rss is not None:
                base = self.memory.setdefault(name, rss)
                self.growth[name] = max(self.growth.get(name, 0), rss - base)

    async def agree(self) -> bool:
        """Return whether every node sees all nodes and members."""
        if await self._cluster.wait_all_live(self._scene.options.limit, len(NAMES)) is None:
            return False
        views = [
            (await self._cluster.request(name, "members", within=WORKER_TIMEOUT))["members"] for name in NAMES
        ]
        return all(members == NAMES for members in views)

    async def _round(self, name: str) -> None:
        limit = self._scene.options.limit
        for rounds, kind, action in ((self.leave, "left", "leave"), (self.join, "joined", "join")):
            change, since = await changed(self._cluster, kind, name, NAMES, action, limit)
            rounds.add(change, since)
            await trio.sleep(random.random() / 2)

    async def _kill(self, name: str) -> None:
        ledger = self._cluster.ledger
        await trio.sleep(random.random() * PRESETS[self._scene.options.preset]().probe_period)
        ledger.gone.add(name)
        change = ledger.expect("failed", name, [other for other in NAMES if other != name])
        since = time.monotonic()
        await self._cluster.end(name)
        await ledger.outcome(change, self._scene.options.limit)
        self.kill.add(change, since)
        # The new process needs its own memory baseline.
        self.memory.pop(name, None)
        [worker] = await self._cluster.spawn(1, [self._scene.prefixes[name]])
        await self.open(name, worker)
        ledger.gone.discard(name)
