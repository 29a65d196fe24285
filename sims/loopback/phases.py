"""The phases that share one cluster: start, idle, join, leave, stop, kill.

A phase begins once every node has reported the previous phase's last change. At that point all coordinators
are open, have joined the group and are watching it.
"""

from __future__ import annotations

import random
import time
from collections.abc import Sequence

import trio

from gossipgroups.config import PRESETS
from sims.loopback.figures import Figure, Idle, Memory, Rounds, Start, Strays
from sims.loopback.options import Options
from sims.processes.cluster import WORKER_TIMEOUT, Cluster, WorkerFailed, open_cluster
from sims.processes.ledger import Change
from sims.processes.progress import Progress

VICTIM = "victim"
"""The coordinator to kill with `--in-process`, and the only one in a separate process."""
HEADERS = 28
"""Bytes of IPv4 and UDP header on each datagram."""


async def measure(options: Options, progress: Progress) -> dict[str, Figure]:
    """Run the requested cluster phases and return the results by name."""
    figures: dict[str, Figure] = {}
    starts: list[float | None] = []
    cpu: list[float] = []
    for run in range(options.runs):
        progress.doing(f"starting {options.nodes} nodes")
        async with open_cluster(options.preset, f"loopback-{random.getrandbits(48):x}") as cluster:
            bench = Bench(options, cluster, progress)
            starts.append(await bench.start())
            cpu.append(bench.start_cpu)
            progress.step()
            figures["start"] = Start.of(starts, cpu)
            if run + 1 == options.runs and starts[-1] is not None:
                figures |= await bench.run_remaining()
    return figures


def steps(options: Options) -> int:
    """Return the number of progress steps in `measure`."""
    count = options.runs + ("idle" in options.phases)
    return count + options.rounds * len({"join", "leave", "stop", "kill"} & set(options.phases))


class Bench:
    """Runs the phases on one cluster."""

    def __init__(self, options: Options, cluster: Cluster, progress: Progress) -> None:
        self._options = options
        self._cluster = cluster
        self._progress = progress
        self._names = [f"node-{index:03}" for index in range(options.nodes)]
        self._memory_before: list[dict[str, int | None]] = []
        self._rounds: dict[str, Rounds] = {}
        self.start_cpu: float = 0.0
        """CPU seconds that the workers used during `start`."""

    async def start(self) -> float | None:
        """Start a seed, then all other nodes concurrently; return the seconds to full discovery."""
        cluster, names, limit = self._cluster, self._names, self._options.limit
        workers = await cluster.spawn(1 if self._options.in_process else len(names))
        self._memory_before = [await worker.request("memory", within=WORKER_TIMEOUT) for worker in workers]
        await cluster.open(workers[0], names[:1], [], WORKER_TIMEOUT)
        seeds = [cluster.addresses[names[0]]]
        before = [await worker.request("counters", within=WORKER_TIMEOUT) for worker in workers]
        called: list[float] = []

        async def one(index: int, local_names: Sequence[str]) -> None:
            reply = await cluster.open(workers[index], local_names, seeds, limit + WORKER_TIMEOUT)
            called.append(reply["called"])

        async with trio.open_nursery() as nursery:
            if self._options.in_process:
                nursery.start_soon(one, 0, names[1:])
            else:
                for index in range(1, len(names)):
                    nursery.start_soon(one, index, names[index : index + 1])
        at = await cluster.wait_all_live(limit)
        after = await cluster.request_all("counters", within=WORKER_TIMEOUT)
        self.start_cpu = sum(counters["cpu"] for counters in after) - sum(
            counters["cpu"] for counters in before
        )
        return None if at is None else at - max(called)

    async def run_remaining(self) -> dict[str, Figure]:
        """Run the remaining phases."""
        phases = set(self._options.phases)
        figures: dict[str, Figure] = {}
        if phases & {"idle", "join", "leave", "stop", "kill"}:
            await self._gather()
        if "idle" in phases:
            self._progress.doing("idle")
            figures["idle"] = await self._idle()
            figures["memory"] = await self._memory()
            self._progress.step()
        await self._leave_and_rejoin(phases)
        if "stop" in phases:
            await self._stops()
        if "kill" in phases:
            await self._kills()
        figures |= self._rounds
        ledger = self._cluster.ledger
        if figures:
            figures["strays"] = Strays(
                ledger.unexpected,
                ledger.false_accusations("node suspected"),
                ledger.false_accusations("node failed"),
            )
        return figures

    async def _gather(self) -> None:
        """Make every coordinator watch and join the group."""
        self._progress.doing("forming the group")
        await self._cluster.request(self._names[0], "create", within=WORKER_TIMEOUT)
        await self._cluster.observe(self._names)
        async with trio.open_nursery() as nursery:
            for name in self._names:
                nursery.start_soon(self._change, "gathering", "joined", name, self._names, "join")
        gathered = self._rounds.pop("gathering")
        if not gathered.sound:
            raise WorkerFailed(f"{gathered.missed} callbacks were missed while the group formed")

    async def _idle(self) -> Idle:
        await trio.sleep(self._options.drain)
        before = await self._cluster.request_all("counters", within=WORKER_TIMEOUT)
        await trio.sleep(self._options.window)
        after = await self._cluster.request_all("counters", within=WORKER_TIMEOUT)
        nodes = len(self._names)
        spans = [(old, new, new["at"] - old["at"]) for old, new in zip(before, after, strict=True)]

        def rate(key: str) -> float:
            return float(sum((new[key] - old[key]) / span for old, new, span in spans)) / nodes

        return Idle(
            seconds=max(span for _, _, span in spans),
            cpu_ms=1000 * rate("cpu"),
            datagrams=rate("sent"),
            bytes=rate("sent_bytes") + HEADERS * rate("sent"),
            stalls=sum(new["stalls"] - old["stalls"] for old, new, _ in spans),
            refutations=sum(new["refutations"] - old["refutations"] for old, new, _ in spans),
        )

    async def _memory(self) -> Memory:
        now = await self._cluster.request_all("memory", within=WORKER_TIMEOUT)
        nodes = len(self._names)

        def per_node(kind: str) -> float | None:
            sizes = [reply[kind] for reply in now]
            if None in sizes:
                return None
            base = sum(reply[kind] or 0 for reply in self._memory_before) if self._options.in_process else 0
            return float(sum(sizes) - base) / nodes

        return Memory(per_node("rss"), per_node("pss"))

    async def _leave_and_rejoin(self, phases: set[str]) -> None:
        """Measure a member leaving and rejoining the group."""
        if not phases & {"join", "leave"}:
            return
        for number in range(self._options.rounds):
            self._progress.doing(f"leave and join {number + 1}")
            name = random.choice(self._names)
            for operation, kind in (("leave", "left"), ("join", "joined")):
                await self._pause()
                label = operation if operation in phases else "unmeasured"
                await self._change(label, kind, name, self._names, operation)
                if operation in phases:
                    self._progress.step()
        self._rounds.pop("unmeasured", None)

    async def _stops(self) -> None:
        """Measure graceful stops, restarting each coordinator with the same member id."""
        for number in range(self._options.rounds):
            self._progress.doing(f"stop {number + 1}")
            name = random.choice(self._names)
            worker = self._cluster.worker_of[name]
            await self._pause()
            others = self._others(name)
            await self._change("stop", "left", name, others, "close")
            del self._cluster.worker_of[name]
            await self._cluster.open(worker, [name], self._seeds(name), WORKER_TIMEOUT)
            await self._cluster.observe([name])
            await self._change("join after stop", "joined", name, self._names, "join")
            self._progress.step()

    async def _kills(self) -> None:
        """Measure process kills, restarting each coordinator with the same member id."""
        cluster, ledger = self._cluster, self._cluster.ledger
        self._rounds["kill"] = Rounds()
        if self._options.in_process:
            await self._admit(VICTIM)
        for number in range(self._options.rounds):
            self._progress.doing(f"kill {number + 1}")
            name = VICTIM if self._options.in_process else random.choice(self._names)
            await self._pause()
            ledger.gone.add(name)
            change = ledger.expect("failed", name, self._others(name))
            since = time.monotonic()
            await cluster.end(name)
            await self._wait("kill", change, since)
            await self._admit(name)
            ledger.gone.discard(name)
            self._progress.step()

    async def _admit(self, name: str) -> None:
        """Start a coordinator in a new process and join the group."""
        [worker] = await self._cluster.spawn()
        await self._cluster.open(worker, [name], self._seeds(name), WORKER_TIMEOUT)
        await self._cluster.observe([name])
        await self._change("join after kill", "joined", name, {*self._names, name}, "join")

    async def _change(
        self, label: str, kind: str, name: str, observers: Sequence[str] | set[str], action: str
    ) -> None:
        # A stopping member may exit before it receives its own leave callback.
        change = self._cluster.ledger.expect(kind, name, observers, {name}.difference(observers))
        reply = await self._cluster.request(name, action, within=self._options.limit)
        await self._wait(label, change, reply["called"])

    async def _wait(self, label: str, change: Change, since: float) -> None:
        await self._cluster.ledger.outcome(change, self._options.limit)
        self._rounds.setdefault(label, Rounds()).add(change, since)

    async def _pause(self) -> None:
        """Sleep for a random fraction of the probe period, to avoid synchronising with probes."""
        await trio.sleep(random.random() * PRESETS[self._options.preset]().probe_period)

    def _others(self, name: str) -> list[str]:
        return [other for other in self._cluster.worker_of if other != name]

    def _seeds(self, name: str) -> list[str]:
        return [self._cluster.addresses[random.choice(self._others(name))]]
