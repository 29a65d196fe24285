"""The processes of one system, and the changes that are timed on them.

A latency runs from its cause until the last other node reports it, and is infinite if one misses the limit.
"""

import os
import random
import signal
import subprocess
import tempfile
import time
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from itertools import count
from math import inf
from secrets import token_hex
from typing import Any

import trio

from gossipgroups import Key
from sims.peers.adapters import DELIVERED, JOINED, KEY_VARIABLE, LEFT
from sims.peers.hosts import Host, Links, open_hosts
from sims.peers.systems import SUBJECT, System
from sims.peers.worker import BATCHING, EXEC, FORK
from sims.processes.cluster import ROOT, WORKER_TIMEOUT, WorkerFailed, WorkerProcess
from sims.processes.ledger import Ledger, Record

POLL_INTERVAL = 0.25
UPLINK = 32_000
"""The rate of a congested member's uplink in bytes a second, which is 256 kbit/s."""
AGREEMENT_TIMEOUT = 150.0
"""Seconds allowed for views to agree. The peers repair a missed rumour only in a periodic full exchange."""


@dataclass(slots=True, eq=False)
class Member:
    """A worker and its node."""

    name: str
    host: Host
    address: str
    process: trio.Process
    worker: WorkerProcess
    pid: int = 0
    """The process that runs the protocol: the worker itself, or its Serf agent."""
    is_killed: bool = False

    async def call(self, action: str, *, within: float = WORKER_TIMEOUT, **arguments: object) -> Any:
        """Call a method of the adapter, and return its result."""
        return (await self.worker.request(action, within=within, **arguments))["result"]

    async def timed(self, action: str, **arguments: object) -> float:
        """Call a method of the adapter, and return the time at which the call began."""
        return float((await self.worker.request(action, within=WORKER_TIMEOUT, **arguments))["called"])

    async def kill(self) -> None:
        """Kill the worker together with its children."""
        if not self.is_killed:  # once the worker is reaped, the id of its group may be reused
            self.is_killed = True
            with suppress(ProcessLookupError, PermissionError):  # macOS raises the latter for zombies
                os.killpg(self.process.pid, signal.SIGKILL)
        await self.process.wait()
        for pipe in (self.process.stdin, self.process.stdout):
            assert pipe is not None
            await pipe.aclose()


class _Ledger(Ledger):
    """A ledger that also matches broadcasts, which it would otherwise count as accusations."""

    def take(self, record: Record) -> None:
        if record.kind == DELIVERED:
            for change in self._expected.get((record.kind, record.subject), ()):
                change.take(record)
        else:
            super().take(record)


class Cluster:
    """One system's members. Each removal must be followed by `replace`."""

    def __init__(
        self, system: System, hosts: list[Host], limit: float, folder: str, nursery: trio.Nursery
    ) -> None:
        self.system = system
        self.members: list[Member] = []
        self._vacant = list(hosts)
        self._limit = limit
        key = Key.generate(os.urandom).text
        self._environment = {**os.environ, "TMPDIR": folder, "XDG_RUNTIME_DIR": folder, KEY_VARIABLE: key}
        self._nursery = nursery
        self._ledger = _Ledger()
        self._numbers = count()
        self._spawned: list[Member] = []
        self._removed_at: dict[str, float] = {}

    async def start(self) -> None:
        """Start a member on every host."""
        while self._vacant:
            member = await self._spawn()
            await member.call("join", seeds=[seed.address for seed in self.members[:1]])
            self.members.append(member)
        await self.agree()

    async def replace(self) -> float:
        """Start a new member on the vacant host, and return the latency of its join."""
        member = await self._spawn()
        seeds = [random.choice(self.members).address]
        latency = await self.latency(JOINED, member.name, lambda: member.timed("join", seeds=seeds))
        self.members.append(member)
        return latency

    async def restart_cold(self, start: str) -> tuple[float, float]:
        """Replace the newest member, by `EXEC` or `FORK`.

        Returns the seconds until the successor's call to join returned, and until the last callback.
        """
        await self._remove(lambda member: member.timed("leave"), len(self.members) - 1)
        await self.agree()
        seeds, spawned_at = [random.choice(self.members).address], time.monotonic()
        member, call_seconds = await self._spawn(start), 0.0

        async def join() -> float:
            nonlocal call_seconds
            await member.call("join", seeds=seeds)
            returned_at = time.monotonic()
            began_at = float(await member.call("forked_at")) if start == FORK else spawned_at
            call_seconds = returned_at - began_at
            return began_at

        latency = await self.latency(JOINED, member.name, join)
        self.members.append(member)
        await self.agree()
        return call_seconds, latency

    async def visit(self) -> float:
        """Return the latency of a join by a gossipgroups node that already runs alone, and remove it."""
        member = await self._spawn()
        await member.call("start_alone")
        seeds = [random.choice(self.members).address]
        latency = await self.latency(JOINED, member.name, lambda: member.timed("merge", seeds=seeds))
        self.members.append(member)
        await self.agree()
        await self._remove(lambda member: member.timed("leave"), len(self.members) - 1)
        await self.agree()
        return latency

    async def stop(self) -> float:
        """Stop a random member gracefully, and return the latency."""
        return await self._remove(lambda member: member.timed("leave"))

    async def kill(self) -> float:
        """Kill a random member, and return the latency."""

        async def kill(member: Member) -> float:
            killed_at = time.monotonic()
            await member.kill()
            return killed_at

        return await self._remove(kill)

    async def broadcast(self) -> float:
        """Broadcast from a random member, and return the latency."""
        sender, text = random.choice(self.members), token_hex(8)
        return await self.latency(DELIVERED, text, lambda: sender.timed("broadcast", text=text))

    async def kill_and_query(self) -> float:
        """Kill a random member, and query all members as soon as its process has exited.

        Returns the seconds until the query ends. They count from the signal, as those of `kill` do.
        """
        latency = inf

        async def kill_and_query(member: Member) -> float:
            nonlocal latency
            sender, running = random.choice(self.members), [other.name for other in self.members]
            killed_at = time.monotonic()
            await member.kill()
            ended_at = await sender.call("query", running=running, killed=member.name)
            if ended_at is not None and ended_at - killed_at <= self._limit:
                latency = ended_at - killed_at
            return killed_at

        await self._remove(kill_and_query)
        return latency

    async def unplug(self) -> float:
        """Disconnect a random member's host, and return the latency."""

        async def unplug(member: Member) -> float:
            await member.host.set_link("down")
            return time.monotonic()

        latency = await self._remove(unplug)
        await self._vacant[-1].set_link("up")
        return latency

    async def hold(self, seconds: int) -> bool:
        """Hold the GIL in a random member's application, and return whether that caused a false leave."""
        before = self.false_leaves
        await random.choice(self.members).call("hold", within=seconds + WORKER_TIMEOUT, seconds=seconds)
        await trio.sleep(1 + BATCHING)  # a verdict from the end of the hold may still be spreading
        await self.agree()
        return self.false_leaves > before

    async def round_trip(self) -> float:
        """Return the median round trip between two hosts, as a program on them sees it."""
        near, far = (member.host for member in self.members[:2])
        async with far.run_traffic("serve", far.ip) as ready:
            await ready.receive_some()
            async with near.run_traffic("ping", far.ip) as result:
                return float(await result.receive_some())

    async def congest(self, seconds: float) -> int:
        """Fill a member's thin uplink with an upload. Return its most evictions in any member's view."""
        member, sink, first = self.members[-1], self.members[0].host, len(self._ledger.unexpected)
        assert member.host.limit is not None
        await member.host.limit(UPLINK)
        async with sink.run_traffic("serve", sink.ip) as ready:
            await ready.receive_some()
            async with member.host.run_traffic("upload", sink.ip):
                await trio.sleep(seconds)
        await member.host.limit(inf)
        await self.agree()
        leaves = (record for record in self._ledger.unexpected[first:] if record.kind == LEFT)
        return max(Counter(one.observer for one in leaves if one.subject == member.name).values(), default=0)

    @property
    def false_leaves(self) -> int:
        """The number of times that a running member reported another running member as gone."""
        return sum(
            record.kind == LEFT
            and all(record.at < self._removed_at.get(name, inf) for name in (record.observer, record.subject))
            for record in self._ledger.unexpected
        )

    async def latency(self, kind: str, subject: str, cause: Callable[[], Awaitable[float]]) -> float:
        """Return the seconds until all members have reported a change. `cause` returns its start time."""
        change = self._ledger.expect(kind, subject, (member.name for member in self.members))
        caused_at = await cause()
        is_complete = await self._ledger.outcome(change, self._limit)
        latency = change.last - caused_at if is_complete and change.last is not None else inf
        return latency if latency <= self._limit else inf

    async def agree(self) -> None:
        """Wait until every view has exactly the running members. Raises `WorkerFailed`."""
        names = {member.name for member in self.members}
        with trio.move_on_after(AGREEMENT_TIMEOUT):
            for member in self.members:
                while set(await member.call("members")) != names:
                    await trio.sleep(POLL_INTERVAL)
            return
        raise WorkerFailed(f"the views of {self.system.name} still differ after {AGREEMENT_TIMEOUT:g} s")

    async def close(self) -> None:
        """Kill all workers."""
        self._ledger.close()
        for member in self._spawned:
            await member.kill()

    async def _remove(self, cause: Callable[[Member], Awaitable[float]], index: int | None = None) -> float:
        member = self.members.pop(random.randrange(len(self.members)) if index is None else index)
        self._removed_at[member.name] = time.monotonic()
        latency = await self.latency(LEFT, member.name, lambda: cause(member))
        await member.kill()
        self._vacant.append(member.host)
        return latency

    async def _spawn(self, cold_start: str | None = None) -> Member:
        host, name = self._vacant.pop(), f"node-{next(self._numbers):03}"
        address, system = host.new_address(), self.system
        arguments = (system.adapter, name, system.folder or "", cold_start or EXEC)
        with trio.CancelScope(shield=True):  # `close` must find every process
            process = await trio.lowlevel.open_process(
                [*host.prefix, system.python, "-m", "sims.peers.worker", *arguments],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                cwd=ROOT,
                env=self._environment,
                start_new_session=True,
            )
            worker = WorkerProcess(process, self._ledger)
            member = Member(name, host, address, process, worker)
            self._spawned.append(member)
        self._nursery.start_soon(worker.read)
        await worker.ready()
        member.pid = await member.call("prepare", address=member.address)
        if cold_start is None and system.adapter == SUBJECT:
            await member.call("warm_up")
        return member


@asynccontextmanager
async def open_cluster(system: System, size: int, limit: float, links: Links) -> AsyncIterator[Cluster]:
    """Start a cluster. On exit, remove its processes, files and namespaces."""
    with tempfile.TemporaryDirectory(prefix="peers-") as folder:
        # The suffix is unique, whereas a version's name may be long or contain slashes.
        name = f"{system.adapter}-{os.path.basename(folder).removeprefix('peers-')}"
        async with open_hosts(name, size, links) as hosts, trio.open_nursery() as nursery:
            cluster = Cluster(system, hosts, limit, folder, nursery)
            try:
                await cluster.start()
                yield cluster
            finally:
                with trio.CancelScope(shield=True):
                    await cluster.close()
                nursery.cancel_scope.cancel()
